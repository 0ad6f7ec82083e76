package checks;

import java.util.List;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.core.env.Environment;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** An application that registers itself, and shows its configuration and what it discovers. */
@SpringBootApplication(proxyBeanMethods = false)
@RestController
public class Main {
    private final Environment environment;
    private final DiscoveryClient discovery;

    Main(Environment environment, DiscoveryClient discovery) {
        this.environment = environment;
        this.discovery = discovery;
    }

    @GetMapping("/greeting")
    String greeting() {
        return environment.getProperty("greeting");
    }

    @GetMapping("/stock")
    List<String> stock() {
        return discovery.getInstances("stock").stream().map(found -> found.getUri().toString()).toList();
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Main.class, arguments);
    }
}
