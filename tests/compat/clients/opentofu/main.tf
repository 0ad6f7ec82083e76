terraform {
  backend "consul" {
    address = "127.0.0.1:8500"
    path    = "tofu/state"
  }
}

variable "value" {
  default = "first"
}

variable "command" {
  default = "true"
}

# The state is locked while the command runs.
resource "terraform_data" "thing" {
  triggers_replace = var.value

  provisioner "local-exec" {
    command = var.command
  }
}

output "value" {
  value = var.value
}

# Makes a state that is larger than a value may be, which is then stored in several keys.
variable "lines" {
  default = 0
}

output "bulk" {
  value     = [for line in range(var.lines) : join("", [for part in range(16) : sha512("${line}.${part}")])]
  sensitive = true
}
