# A service and a task, each of which logs in with its workload identity. Both allocations have the same subjects.
job "shop" {
  group "shop" {
    count = 2

    update {
      min_healthy_time = "1s"
    }

    network {
      port "http" {}
    }

    service {
      name = "shop"
      port = "http"
      tags = ["blue"]

      check {
        type     = "script"
        task     = "work"
        command  = "/bin/true"
        interval = "1s"
        timeout  = "30s"
      }
    }

    task "work" {
      driver = "raw_exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "printenv CONSUL_TOKEN > local/token; exec sleep 3600"]
      }

      consul {}

      template {
        data        = "{{ key \"shop/greeting\" }}"
        destination = "local/greeting"
        change_mode = "noop"
      }
    }
  }
}
