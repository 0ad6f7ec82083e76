import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.*;
import io.etcd.jetcd.auth.Permission;
import io.etcd.jetcd.common.exception.CompactedException;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.kv.TxnResponse;
import io.etcd.jetcd.op.*;
import io.etcd.jetcd.options.*;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.*;
import java.io.ByteArrayOutputStream;
import java.security.MessageDigest;
import java.util.*;
import java.util.concurrent.*;

/** Checks of the library jetcd. tests/tests/etcd_compat/program.rs describes the output. */
public class Main {
  /** Time limit of a call, in seconds. */
  static final int TIMEOUT = 30;

  static String[] urls;
  static Client client;
  static KV kv;

  interface Check {
    void run() throws Exception;
  }

  public static void main(String[] endpoints) {
    var jar = Client.class.getProtectionDomain().getCodeSource().getLocation().getPath();
    System.out.println("version Java jetcd " + jar.replaceAll(".*-|\\.jar", ""));
    urls = Arrays.stream(endpoints).map(endpoint -> "http://" + endpoint).toArray(String[]::new);
    client = Client.builder().endpoints(urls).loadBalancerPolicy("round_robin").build();
    kv = client.getKVClient();
    check("keys", Main::keys);
    check("transactions", Main::transactions);
    check("watches", Main::watches);
    check("compaction", Main::compaction);
    check("leases", Main::leases);
    check("members", Main::members);
    check("maintenance", Main::maintenance);
    if (urls.length > 1) {
      check("failover", Main::failover);
    }
    check("locks", Main::locks);
    check("elections", Main::elections);
    check("auth", Main::auth);
    System.exit(0);
  }

  static void keys() throws Exception {
    long first = put("k/a", "1");
    put("k/b", "2");
    var replaced = get(kv.put(bytes("k/a"), bytes("3"), PutOption.builder().withPrevKV().build()));
    equal(replaced.getPrevKv().getModRevision(), first);
    equal(pairs(list("k/")), "k/a=3 k/b=2");
    var lowest = GetOption.builder().isPrefix(true).withSortField(GetOption.SortTarget.VALUE).withLimit(1);
    var page = get(kv.get(bytes("k/"), lowest.withSortOrder(GetOption.SortOrder.ASCEND).build()));
    equal(List.of(pairs(page.getKvs()), page.isMore(), page.getCount()), List.of("k/b=2", true, 2L));
    equal(get(kv.delete(bytes("k/"), DeleteOption.builder().isPrefix(true).build())).getDeleted(), 2L);
    equal(pairs(get(kv.get(bytes("k/a"), GetOption.builder().withRevision(first).build())).getKvs()), "k/a=1");
  }

  static CompletableFuture<TxnResponse> create(String key, long lease) {
    return kv.txn()
        .If(new Cmp(bytes(key), Cmp.Op.EQUAL, CmpTarget.version(0)))
        .Then(Op.put(bytes(key), bytes("v"), PutOption.builder().withLeaseId(lease).build()))
        .Else(Op.txn(null, new Op[] {Op.get(bytes(key), GetOption.DEFAULT)}, null))
        .commit();
  }

  static void transactions() throws Exception {
    equal(get(create("t", 0)).isSucceeded(), true);
    var again = get(create("t", 0));
    equal(again.isSucceeded(), false);
    equal(pairs(again.getTxnResponses().get(0).getGetResponses().get(0).getKvs()), "t=v");
  }

  static void watches() throws Exception {
    var responses = new LinkedBlockingQueue<WatchResponse>();
    var options = WatchOption.builder().withRevision(put("w", "1")).withPrevKV(true).withRequireLeader(true);
    try (var watcher = client.getWatchClient().watch(bytes("w"), options.build(), responses::add)) {
      equal(next(responses).getEvents().get(0).getKeyValue().getValue(), bytes("1"));
      get(kv.delete(bytes("w")));
      var deleted = next(responses).getEvents().get(0);
      equal(deleted.getEventType(), WatchEvent.EventType.DELETE);
      equal(deleted.getPrevKV().getValue(), bytes("1"));
      long revision = put("elsewhere", "1");
      eventually(() -> {
        watcher.requestProgress();
        var notice = responses.poll(100, MILLISECONDS);
        return notice != null && notice.isProgressNotify() && notice.getHeader().getRevision() == revision;
      });
    }
  }

  static void compaction() throws Exception {
    long revision = put("c", "1");
    get(kv.compact(revision));
    for (int turn = 0; turn < urls.length; turn++) {
      fails(kv.get(bytes("c"), GetOption.builder().withRevision(2).build()), "has been compacted");
    }
    var error = new CompletableFuture<Throwable>();
    var options = WatchOption.builder().withRevision(2).build();
    try (var watcher = client.getWatchClient().watch(bytes("c"), options, response -> {}, error::complete)) {
      equal(((CompactedException) get(error)).getCompactedRevision(), revision);
    }
  }

  static void leases() throws Exception {
    var leases = client.getLeaseClient();
    long kept = grant(5);
    try (var renewals = leases.keepAlive(kept, Observers.observer(response -> {}))) {
      get(create("l/kept", kept));
      get(create("l/left", grant(6)));
      eventually(() -> list("l/left").isEmpty());
      var left = get(leases.timeToLive(kept, LeaseOption.builder().withAttachedKeys().build()));
      equal(List.of(left.getGrantedTTL(), left.getKeys()), List.of(5L, List.of(bytes("l/kept"))));
    }
    get(leases.revoke(kept));
    equal(list("l/"), List.of());
    fails(leases.revoke(kept), "requested lease not found");
  }

  static void members() throws Exception {
    var members = get(client.getClusterClient().listMember()).getMembers();
    var listed = members.stream().map(member -> member.getClientURIs().get(0).toString());
    equal(listed.sorted().toList(), Arrays.stream(urls).sorted().toList());
    long leader = get(client.getMaintenanceClient().statusMember(urls[0])).getLeader();
    equal(members.stream().filter(member -> member.getId() == leader).count(), 1L);
  }

  static void maintenance() throws Exception {
    var maintenance = client.getMaintenanceClient();
    equal(get(maintenance.listAlarms()).getAlarms(), List.of());
    get(maintenance.defragmentMember(urls[0]));
    var file = new ByteArrayOutputStream();
    int end = get(maintenance.snapshot(file)).intValue() - 32;
    var digest = MessageDigest.getInstance("SHA-256").digest(Arrays.copyOf(file.toByteArray(), end));
    equal(ByteSequence.from(file.toByteArray()).substring(end), ByteSequence.from(digest));
  }

  /** The library itself moves the watch to another server. */
  static void failover() throws Exception {
    long lease = grant(100);
    var responses = new LinkedBlockingQueue<WatchResponse>();
    var options = WatchOption.builder().isPrefix(true).withRevision(put("before", "1")).build();
    try (var own = Client.builder().endpoints(urls).loadBalancerPolicy("pick_first").build();
        var watcher = own.getWatchClient().watch(bytes("f/"), options, responses::add)) {
      for (int at = 0; at < 60; at++) {
        if (at == 20) {
          eventually(() -> !responses.isEmpty());
          System.out.println("request kill");
        } else if (at == 40) {
          System.in.read();
        }
        var key = "f/%02d".formatted(at);
        eventually(() -> get(create(key, lease).orTimeout(2, SECONDS).handle((done, error) -> error == null)));
      }
      var seen = new ArrayList<KeyValue>();
      var servers = new HashSet<Long>();
      while (seen.size() < 60) {
        var response = next(responses);
        servers.add(response.getHeader().getMemberId());
        response.getEvents().forEach(event -> seen.add(event.getKeyValue()));
      }
      equal(pairs(seen), pairs(list("f/")));
      equal(servers.size(), 2);
    }
    equal(get(client.getLeaseClient().keepAliveOnce(lease)).getTTL(), 100L);
  }

  static void locks() throws Exception {
    var locks = client.getLockClient();
    var held = get(locks.lock(bytes("mutex"), grant(100)));
    long lease = grant(100);
    var waiting = locks.lock(bytes("mutex"), lease);
    eventually(() -> list("mutex/").size() == 2);
    equal(waiting.isDone(), false);
    get(locks.unlock(held.getKey()));
    equal(get(waiting).getKey(), bytes("mutex/" + Long.toHexString(lease)));
    fails(locks.lock(bytes("mutex"), 1), "requested lease not found");
  }

  static void elections() throws Exception {
    var elections = client.getElectionClient();
    var office = bytes("office");
    fails(elections.leader(office), "NoLeaderException");
    var first = get(elections.campaign(office, grant(100), bytes("first"))).getLeader();
    var observed = new LinkedBlockingQueue<Object>();
    elections.observe(office, new Election.Listener() {
      public void onNext(LeaderResponse response) {
        observed.add(response.getKv().getValue());
      }

      public void onError(Throwable error) {
        observed.add(error);
      }

      public void onCompleted() {
        observed.add("the end of the stream");
      }
    });
    equal(next(observed), bytes("first"));
    var second = elections.campaign(office, grant(100), bytes("second"));
    get(elections.proclaim(first, bytes("still first")));
    equal(List.of(next(observed), second.isDone()), List.of(bytes("still first"), false));
    get(elections.resign(first));
    equal(get(second).getLeader().getKey(), get(elections.leader(office)).getKv().getKey());
    equal(next(observed), bytes("second"));
    fails(elections.proclaim(first, bytes("late")), "NotLeaderException");
  }

  static void auth() throws Exception {
    var auth = client.getAuthClient();
    for (var name : List.of(bytes("root"), bytes("app"))) {
      get(auth.userAdd(name, bytes("secret")));
      get(auth.roleAdd(name));
      get(auth.userGrantRole(name, name));
    }
    get(auth.roleGrantPermission(bytes("app"), bytes("app/"), bytes("app0"), Permission.Type.READWRITE));
    get(auth.authEnable());
    var root = login("root").getAuthClient();
    var app = login("app").getKVClient();
    get(app.put(bytes("app/a"), bytes("1")));
    fails(app.get(bytes("t")), "permission denied");
    fails(kv.get(bytes("t")), "user name is empty");
    equal(get(root.roleList()).getRoles(), List.of("app", "root"));
    // This ends the token, and the library gets a new one.
    get(root.userChangePassword(bytes("app"), bytes("secret")));
    equal(pairs(get(app.get(bytes("app/a"))).getKvs()), "app/a=1");
    get(root.authDisable());
    equal(pairs(list("t")), "t=v");
  }

  static Client login(String user) {
    return Client.builder().endpoints(urls[urls.length - 1]).user(bytes(user)).password(bytes("secret")).build();
  }

  static long put(String key, String value) throws Exception {
    return get(kv.put(bytes(key), bytes(value))).getHeader().getRevision();
  }

  static long grant(long seconds) throws Exception {
    return get(client.getLeaseClient().grant(seconds)).getID();
  }

  static List<KeyValue> list(String prefix) throws Exception {
    return get(kv.get(bytes(prefix), GetOption.builder().isPrefix(true).build())).getKvs();
  }

  static String pairs(List<KeyValue> keys) {
    return String.join(" ", keys.stream().map(key -> key.getKey() + "=" + key.getValue()).toList());
  }

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  static <T> T get(Future<T> call) throws Exception {
    return call.get(TIMEOUT, SECONDS);
  }

  static <T> T next(BlockingQueue<T> stream) throws Exception {
    return Objects.requireNonNull(stream.poll(TIMEOUT, SECONDS), "no response in time");
  }

  static void eventually(Callable<Boolean> condition) throws Exception {
    long start = System.nanoTime();
    while (!condition.call()) {
      if (System.nanoTime() - start > SECONDS.toNanos(TIMEOUT)) {
        throw new TimeoutException();
      }
      Thread.sleep(50);
    }
  }

  static void equal(Object got, Object expected) {
    if (!expected.equals(got)) {
      throw new AssertionError("got " + got + ", expected " + expected);
    }
  }

  static void fails(CompletableFuture<?> call, String text) throws Exception {
    var error = get(call.handle((response, thrown) -> String.valueOf(thrown)));
    if (!error.contains(text)) {
      throw new AssertionError("got the error " + error + ", expected " + text);
    }
  }

  static void check(String name, Check check) {
    try {
      check.run();
      System.out.println("ok " + name);
    } catch (Exception | AssertionError error) {
      var frames = Arrays.stream(error.getStackTrace()).filter(frame -> frame.getMethodName().equals(name));
      System.out.println("FAIL " + name + " " + frames.toList() + " " + error);
    }
  }
}
