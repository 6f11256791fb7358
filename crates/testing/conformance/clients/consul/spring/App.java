package probe;

import java.util.stream.Collectors;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** Registers with Spring Cloud Consul, and lists the ports of the healthy instances. */
@SpringBootApplication
@RestController
public class App {
    private final DiscoveryClient discovery;

    App(DiscoveryClient discovery) {
        this.discovery = discovery;
    }

    @GetMapping("/found")
    String found() {
        return discovery.getInstances("spring").stream()
                .map(instance -> String.valueOf(instance.getPort()))
                .sorted()
                .collect(Collectors.joining(" "));
    }

    static void main(String[] args) {
        SpringApplication.run(App.class, args);
    }
}
