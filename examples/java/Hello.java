// Writes a key and reads it back.

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import java.io.File;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;

public class Hello {
    static Client connect() throws Exception {
        var env = System.getenv();
        var endpoints = env.getOrDefault("ETCDCTL_ENDPOINTS", "http://127.0.0.1:2379");
        var builder = Client.builder().endpoints(endpoints.split(","));
        if (env.containsKey("ETCDCTL_CACERT")) {
            var ca = new File(env.get("ETCDCTL_CACERT"));
            var cert = env.get("ETCDCTL_CERT");
            var key = env.get("ETCDCTL_KEY");
            builder.sslContext(tls -> {
                tls.trustManager(ca);
                if (cert != null) tls.keyManager(new File(cert), new File(key));
            });
        }
        if (env.containsKey("ETCDCTL_USER")) {
            var user = env.get("ETCDCTL_USER").split(":", 2);
            var password = env.getOrDefault("ETCDCTL_PASSWORD", user.length > 1 ? user[1] : "");
            builder.user(ByteSequence.from(user[0], UTF_8));
            builder.password(ByteSequence.from(password, UTF_8));
        }
        return builder.build();
    }

    public static void main(String[] args) throws Exception {
        var key = ByteSequence.from("/app/greeting", UTF_8);
        try (Client client = connect()) {
            var kv = client.getKVClient();
            // Both calls are safe to repeat.
            for (int attempt = 1; ; attempt++) {
                try {
                    kv.put(key, ByteSequence.from("hello", UTF_8)).get(2, SECONDS);
                    for (var found : kv.get(key).get(2, SECONDS).getKvs()) {
                        System.out.println(found.getValue().toString(UTF_8));
                    }
                    return;
                } catch (ExecutionException | TimeoutException error) {
                    if (attempt == 10) throw error;
                    Thread.sleep(Math.min(50 << attempt, 2000));
                }
            }
        }
    }
}
