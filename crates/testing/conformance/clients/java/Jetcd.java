// Java's jetcd against a server.
//
// Usage: java -cp 'LIBRARIES/*' Jetcd.java URL [USER PASSWORD]. Prints what it did; exits 1 at the first wrong answer.

import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Lease;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.election.LeaderKey;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.CloseableClient;
import io.etcd.jetcd.support.Observers;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

public class Jetcd {
    static void step(String name) {
        System.out.println("jetcd: " + name);
    }

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    static void same(Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError("expected " + expected + ", but was " + actual);
        }
    }

    static <T> T get(CompletableFuture<T> answer) throws Exception {
        return answer.get(20, TimeUnit.SECONDS);
    }

    static void keyValues(Client client) throws Exception {
        step("put, get, delete");
        KV kv = client.getKVClient();
        get(kv.put(bytes("key"), bytes("one")));
        same("one", get(kv.get(bytes("key"))).getKvs().get(0).getValue().toString());
        for (int i = 0; i < 12; i++) {
            get(kv.put(bytes("many/" + i), bytes("" + i)));
        }
        GetOption some = GetOption.builder().isPrefix(true).withLimit(5).build();
        same(12L, get(kv.get(bytes("many/"), some)).getCount());
        same(5, get(kv.get(bytes("many/"), some)).getKvs().size());
        DeleteOption all = DeleteOption.builder().isPrefix(true).build();
        same(12L, get(kv.delete(bytes("many/"), all)).getDeleted());
    }

    static void transactions(Client client) throws Exception {
        step("transactions");
        Cmp isOne = new Cmp(bytes("key"), Cmp.Op.EQUAL, CmpTarget.value(bytes("one")));
        Op put = Op.put(bytes("key"), bytes("two"), PutOption.DEFAULT);
        Op read = Op.get(bytes("key"), GetOption.DEFAULT);
        KV kv = client.getKVClient();
        same(true, get(kv.txn().If(isOne).Then(put).Else(read).commit()).isSucceeded());
        var refused = get(kv.txn().If(isOne).Then(put).Else(read).commit());
        same(false, refused.isSucceeded());
        same("two", refused.getGetResponses().get(0).getKvs().get(0).getValue().toString());
    }

    static void leases(Client client) throws Exception {
        step("leases");
        Lease lease = client.getLeaseClient();
        KV kv = client.getKVClient();
        long id = get(lease.grant(2)).getID();
        get(kv.put(bytes("leased"), bytes("x"), PutOption.builder().withLeaseId(id).build()));
        CloseableClient renewal = lease.keepAlive(id, Observers.observer(answer -> {}));
        Thread.sleep(3500);
        same(1L, get(kv.get(bytes("leased"))).getCount());
        renewal.close();
        get(lease.revoke(id));
        same(0L, get(kv.get(bytes("leased"))).getCount());
    }

    static void watches(Client client) throws Exception {
        step("watches");
        BlockingQueue<String> seen = new LinkedBlockingQueue<>();
        Watch.Listener listener = Watch.listener(answer -> answer.getEvents().forEach(
            event -> seen.add(event.getEventType() + " " + event.getKeyValue().getKey())));
        KV kv = client.getKVClient();
        long revision = get(kv.put(bytes("watched/0"), bytes("x"))).getHeader().getRevision();
        WatchOption option = WatchOption.builder().isPrefix(true).withRevision(revision).build();
        try (Watch.Watcher watcher = client.getWatchClient().watch(bytes("watched/"), option, listener)) {
            get(kv.put(bytes("watched/1"), bytes("x")));
            get(kv.delete(bytes("watched/0")));
            for (String expected : new String[] {"PUT watched/0", "PUT watched/1", "DELETE watched/0"}) {
                same(expected, String.valueOf(seen.poll(20, TimeUnit.SECONDS)));
            }
        }
    }

    static void locksAndElections(Client client) throws Exception {
        step("locks");
        long one = get(client.getLeaseClient().grant(60)).getID();
        long two = get(client.getLeaseClient().grant(60)).getID();
        ByteSequence held = get(client.getLockClient().lock(bytes("shared"), one)).getKey();
        var waiting = client.getLockClient().lock(bytes("shared"), two);
        Thread.sleep(300);
        same(false, waiting.isDone());
        get(client.getLockClient().unlock(held));
        get(client.getLockClient().unlock(get(waiting).getKey()));

        step("elections");
        var election = client.getElectionClient();
        BlockingQueue<String> leaders = new LinkedBlockingQueue<>();
        election.observe(bytes("boss"), new io.etcd.jetcd.Election.Listener() {
            @Override
            public void onNext(LeaderResponse response) {
                leaders.add(response.getKv().getValue().toString());
            }

            @Override
            public void onError(Throwable why) {
                leaders.add(why.toString());
            }

            @Override
            public void onCompleted() {}
        });
        LeaderKey first = get(election.campaign(bytes("boss"), one, bytes("a"))).getLeader();
        same("a", leaders.poll(20, TimeUnit.SECONDS));
        get(election.proclaim(first, bytes("b")));
        same("b", leaders.poll(20, TimeUnit.SECONDS));
        same("b", get(election.leader(bytes("boss"))).getKv().getValue().toString());
        var next = election.campaign(bytes("boss"), two, bytes("c"));
        get(election.resign(first));
        get(election.resign(get(next).getLeader()));
        same("c", leaders.poll(20, TimeUnit.SECONDS));
    }

    public static void main(String[] arguments) {
        var builder = Client.builder().endpoints(arguments[0]);
        if (arguments.length > 1) {
            builder.user(bytes(arguments[1])).password(bytes(arguments[2]));
        }
        try (Client client = builder.build()) {
            keyValues(client);
            transactions(client);
            leases(client);
            watches(client);
            locksAndElections(client);
            step("done");
        } catch (Throwable why) {
            why.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }
}
