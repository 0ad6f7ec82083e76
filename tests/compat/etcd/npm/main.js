// Checks of the library `etcd3`. tests/tests/etcd_compat/program.rs describes the output.
"use strict";

const { deepEqual, ok, rejects } = require("node:assert/strict");
const { once } = require("node:events");
const { setTimeout: after } = require("node:timers/promises");
const etcd = require("etcd3");

/** Time limit of a check, in milliseconds. */
const TIMEOUT = 60_000;

const hosts = process.argv.slice(2);
let client = new etcd.Etcd3({ hosts });

async function eventually(condition) {
  const deadline = Date.now() + TIMEOUT / 2;
  while (!(await condition())) {
    ok(Date.now() < deadline, `not in time: ${condition}`);
    await after(20);
  }
}

async function keys() {
  const bytes = Buffer.from([0, 255]);
  deepEqual((await client.put("k").value(bytes)).header.revision, "2");
  deepEqual((await client.put("k").value("2").getPrevious()).value, bytes);
  await client.put("k").touch();
  const [key] = (await client.get("k").exec()).kvs;
  deepEqual([`${key.value}`, key.create_revision, key.mod_revision, key.version], ["2", "2", "4", "3"]);
  deepEqual(await client.get("k").revision(2).buffer(), bytes);
  deepEqual([(await client.delete().key("k")).deleted, await client.get("k")], ["1", null]);
}

async function ranges() {
  const inside = client.namespace("r/");
  const values = { a: "2", b: "3", c: "1" };
  await Promise.all(Object.entries(values).map(([key, value]) => inside.put(key).value(value)));
  deepEqual(await inside.getAll().strings(), values);
  deepEqual(await client.getAll().prefix("r/").sort("Key", "Descend").limit(2).keys(), ["r/c", "r/b"]);
  deepEqual([await inside.getAll().count(), (await inside.delete().all()).deleted], [3, "3"]);
}

function create(key, lease = 0) {
  return client.if(key, "Create", "==", 0).then(client.put(key).value("v").lease(lease)).else(client.get(key)).commit();
}

async function transactions() {
  const [first, second] = [await create("t"), await create("t")];
  deepEqual([first.succeeded, second.succeeded], [true, false]);
  deepEqual(second.responses[0].response_range.kvs[0].mod_revision, first.header.revision);
}

async function transactionalMemory() {
  const increment = async (memory) => memory.put("counter").value((await memory.get("counter").number()) + 1);
  await client.put("counter").value(0);
  await Promise.all(Array.from({ length: 8 }, () => client.stm({ retries: 50 }).transact(increment)));
  deepEqual(await client.get("counter").number(), 8);
}

async function watches() {
  const seen = { all: [], deletes: [] };
  const watchers = {
    all: await client.watch().prefix("w/").withPreviousKV().create(),
    deletes: await client.watch().key("w/a").only("delete").create(),
  };
  for (const [name, watcher] of Object.entries(watchers)) {
    watcher.on("put", (key) => seen[name].push(`put ${key.value}`));
    watcher.on("delete", (_, before) => seen[name].push(`delete ${before?.value}`));
  }
  await client.put("w/a").value("1");
  await client.delete().key("w/a");
  await eventually(() => seen.all.length >= 2 && seen.deletes.length >= 1);
  await Promise.all([watchers.all.cancel(), watchers.deletes.cancel()]);
  deepEqual(seen, { all: ["put 1", "delete 1"], deletes: ["delete undefined"] });
}

async function compaction() {
  const own = new etcd.Etcd3({ hosts: hosts.at(-1) });
  await own.kv.compact({ revision: (await own.put("c").value("1")).header.revision });
  await rejects(client.get("k").revision(2).exec(), /required revision has been compacted/);
  const [error] = await once(own.watch().key("k").startRevision("2").watcher(), "error");
  ok(error.message.startsWith("Watcher canceled"), error);
}

async function leases() {
  const lease = client.lease(100);
  await lease.put("l").value("1");
  deepEqual((await lease.keepaliveOnce()).TTL, "100");
  await lease.revoke();
  deepEqual(await client.get("l"), null);
  await rejects(client.put("l").value("1").lease(1).exec(), etcd.EtcdLeaseInvalidError);
}

async function keepAlive() {
  const kept = client.lease(4);
  await kept.put("e/kept").value("1");
  await client.lease(5, { autoKeepAlive: false }).put("e/left").value("1");
  await eventually(async () => (await client.get("e/left")) === null);
  deepEqual(await client.get("e/kept"), "1");
  await Promise.all([once(kept, "lost"), client.leaseClient.leaseRevoke({ ID: await kept.grant() })]);
}

async function members() {
  const { members } = await client.cluster.memberList({});
  deepEqual(members.flatMap((member) => member.clientURLs).sort(), hosts.map((host) => `http://${host}`).sort());
  const { leader } = await client.maintenance.status();
  ok(members.some((member) => member.ID === leader));
}

/** Returns a watcher of a client of all servers, whose stream goes to the first. The library picks one by chance. */
async function watchOnLeader(prefix) {
  const { header } = await new etcd.Etcd3({ hosts: hosts[0] }).maintenance.status();
  for (;;) {
    const watcher = new etcd.Etcd3({ hosts }).watch().prefix(prefix).watcher();
    const [created] = await once(watcher, "connected");
    if (created.header.member_id === header.member_id) return watcher;
    await watcher.cancel();
  }
}

/** The library itself moves the watch to another server. */
async function failover() {
  const lease = await client.lease(100, { autoKeepAlive: false }).grant();
  const seen = [];
  const watcher = (await watchOnLeader("f/")).on("put", (key) => seen.push(key));
  for (let at = 0; at < 60; at++) {
    if (at === 20) console.log("request kill");
    if (at === 40) await once(process.stdin, "data");
    await eventually(() => create(`f/${100 + at}`, lease).catch(() => false));
  }
  // The later checks don't repeat calls, so they must not go to the dead server.
  client = new etcd.Etcd3({ hosts: hosts.slice(1) });
  await eventually(() => seen.length >= 60);
  await watcher.cancel();
  deepEqual(seen, (await client.getAll().prefix("f/").exec()).kvs);
}

async function locks() {
  const held = await client.lock("mutex").acquire();
  await rejects(client.lock("mutex").acquire(), etcd.EtcdLockFailedError);
  await held.release();
  deepEqual(await client.lock("mutex").do(() => client.get("mutex").exists()), true);
}

async function elections() {
  const election = client.election("office");
  const first = await election.campaign("first").wait();
  const observer = await election.observe();
  const second = client.election("office").campaign("second");
  const elected = once(second, "elected");
  await eventually(async () => (await client.getAll().prefix("election/office/").count()) === 2);
  await first.proclaim("still first");
  await eventually(() => observer.leader() === "still first");
  await Promise.all([first.resign(), elected]);
  await eventually(() => observer.leader() === "second");
  await observer.cancel();
  await second.resign();
  deepEqual(await client.getAll().prefix("election/office/").count(), 0);
}

async function auth() {
  const login = (username, password) => new etcd.Etcd3({ hosts: hosts.at(-1), auth: { username, password } });
  const role = await client.role("app").create();
  await role.grant({ permission: "Readwrite", range: client.range({ prefix: "app/" }) });
  for (const name of ["root", "app"]) await (await client.user(name).create("secret")).addRole(name);
  await rejects(client.role("app").create(), etcd.EtcdRoleExistsError);
  await client.auth.authEnable();
  const [root, app] = [login("root", "secret"), login("app", "secret")];
  await app.put("app/a").value("1");
  await rejects(app.get("t").exec(), etcd.EtcdPermissionDeniedError);
  await rejects(login("app", "wrong").get("app/a").exec(), etcd.EtcdAuthenticationFailedError);
  deepEqual((await root.getUsers()).map((user) => user.name), ["app", "root"]);
  // This ends the token, and the library gets a new one.
  await root.user("app").setPassword("secret");
  deepEqual(await app.get("app/a"), "1");
  await root.auth.authDisable();
  deepEqual(await client.get("t"), "v");
}

async function main() {
  console.log(`version npm etcd3 ${require("etcd3/package.json").version}`);
  const before = [keys, ranges, transactions, transactionalMemory, watches, compaction, leases, keepAlive, members];
  for (const check of [...before, ...(hosts.length > 1 ? [failover] : []), locks, elections, auth]) {
    try {
      await Promise.race([check(), after(TIMEOUT).then(() => ok(false, "not in time"))]);
      console.log(`ok ${check.name}`);
    } catch (error) {
      console.log(`FAIL ${check.name} ${error.stack.replace(/\s+/g, " ")}`);
    }
  }
  process.exit();
}

main();
