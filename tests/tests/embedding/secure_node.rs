//! Program `examples/secure_node.rs` in three processes.

use std::{
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use spine_client::{Builder, Client, Error, KeyRange};
use spine_testbed::process::{Process, Signal};
use spine_tests::{
    spine_process::{self, free_address},
    wait,
};
use tokio::runtime::Runtime;

use crate::{refusal, spine};

/// Time limit of each step, on a machine that compiles.
const WITHIN: Duration = Duration::from_secs(30);

/// One process of the example.
struct Shop {
    name: &'static str,
    command: Command,
    process: Process,
}

impl Shop {
    fn new(program: &Path, directory: &Path, name: &'static str, invitation: Option<&str>) -> Self {
        let mut command = Command::new(program);
        let addresses = [free_address(), free_address()].map(|address| address.to_string());
        command.current_dir(directory).arg(name).args(addresses).args(invitation);
        Self { name, command, process: Process::new(name, directory.join(format!("{name}.log"))) }
    }

    fn start(&mut self) {
        self.process.start(&mut self.command).unwrap();
        let ready = format!("{} is ready\n", self.name);
        wait::until_true(&ready, WITHIN, || {
            assert_eq!(self.process.await_end(Duration::ZERO).unwrap(), None);
            self.output().contains(&ready)
        });
    }

    /// Output since its last start.
    fn output(&self) -> String {
        self.process.output().rsplit(" is started\n").next().unwrap().to_owned()
    }

    /// Waits until the last of these keys is printed, and expects exactly them.
    fn assert_prints(&self, keys: &[String]) {
        let printed = wait::until(&format!("{} prints the last order", self.name), WITHIN, || {
            Some(self.output()).filter(|output| output.contains(&format!("{}\n", keys.last().unwrap())))
        });
        assert_eq!(printed.lines().filter(|line| line.starts_with("orders/")).collect::<Vec<_>>(), keys);
    }
}

/// Progress of the client that writes.
#[derive(Default)]
struct Orders {
    written: AtomicUsize,
    is_enough: AtomicBool,
}

impl Orders {
    /// Writes one key after the other, up to the first error. Returns the keys.
    async fn write(self: Arc<Self>, client: Client) -> Result<Vec<String>, Error> {
        let mut keys = Vec::new();
        while !self.is_enough.load(Ordering::SeqCst) {
            let key = format!("orders/{:06}", keys.len());
            client.kv.put(key.clone(), "tea").await?;
            keys.push(key);
            self.written.store(keys.len(), Ordering::SeqCst);
        }
        Ok(keys)
    }
}

#[test]
fn a_client_with_a_grant_loses_no_write_when_the_leader_is_killed() {
    let program = spine_process::example("secure_node");
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let mut shops = [("n1", None), ("n2", Some("invitation")), ("n3", Some("invitation"))]
        .map(|(name, invitation)| Shop::new(&program, directory, name, invitation));
    shops.iter_mut().for_each(Shop::start);

    let invitation = spine(directory, "invite operator --context n1/identity/context.env");
    spine(directory, &format!("context add shop {invitation} --name ann"));
    spine(
        directory,
        "grant issue --context shop --subject till --write key:orders/ --ttl 1h --out till.grant",
    );
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    let context = directory.join(".config/spine/contexts/shop/context.env");
    let builder = Builder::from_context(context.to_str().unwrap()).unwrap().deadline(WITHIN);
    let operator = builder.clone().build().unwrap();
    let till = builder.token_file(directory.join("till.grant")).exactly_once(true).build().unwrap();
    assert_eq!(runtime.block_on(operator.catalog.instances("shop")).unwrap().len(), 3);
    assert_eq!(refusal(runtime.block_on(till.kv.put("prices/tea", "0"))), "no_rule");

    let orders = Arc::new(Orders::default());
    let writer = runtime.spawn(orders.clone().write(till.clone()));
    let await_writes = |more: usize| {
        let wanted = orders.written.load(Ordering::SeqCst) + more;
        wait::until_true("the client writes", WITHIN, || {
            writer.is_finished() || orders.written.load(Ordering::SeqCst) >= wanted
        });
    };
    await_writes(20);
    let leader = wait::until("three servers vote, and one leads", WITHIN, || {
        let members = runtime.block_on(operator.members.list()).ok()?;
        let voters = members.iter().filter(|member| member.votes == Some(true)).count();
        let leader = members.iter().find(|member| member.leader && voters == 3)?;
        shops.iter().position(|shop| shop.name == leader.name)
    });
    shops[leader].process.kill().unwrap();
    await_writes(20);
    orders.is_enough.store(true, Ordering::SeqCst);
    let keys = runtime.block_on(writer).unwrap().unwrap();

    let rows = runtime.block_on(operator.kv.list(KeyRange::Prefix("orders/".into()))).unwrap();
    let stored: Vec<_> = rows.iter().map(|row| (&row.key[..], row.version)).collect();
    assert_eq!(stored, keys.iter().map(|key| (key.as_bytes(), 1)).collect::<Vec<_>>());
    for shop in shops.iter().filter(|shop| shop.process.id().is_some()) {
        shop.assert_prints(&keys);
    }

    // The same command brings the killed one back.
    shops[leader].start();
    spine(directory, "kv put --context shop --token-file till.grant orders/last tea");
    shops[leader].assert_prints(&["orders/last".to_owned()]);
    shops[leader].process.signal(Signal::INT).unwrap();
    assert!(shops[leader].process.await_end(WITHIN).unwrap().unwrap().success());
}
