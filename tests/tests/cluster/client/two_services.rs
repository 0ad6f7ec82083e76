//! The example `examples/two_services` on a secure cluster of three processes, as its README runs it.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use spine_client::Builder;
use spine_fixtures::wait::{until, until_true};
use spine_testbed::{
    process::{Process, keep_from_user},
    server::is_ready,
};
use spine_tests::spine_process::{binary, example, free_address};
use spine_two_services::proto::{Greeting, Person, front_client::FrontClient};
use tempfile::TempDir;
use tokio::sync::watch;
use tonic::{Request, transport::Channel};

const PATIENCE: Duration = Duration::from_mins(1);

/// Home directory of an operator, in which all programs run.
struct Home(TempDir);

impl Home {
    fn command(&self, program: &Path, line: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("USER", "ada").current_dir(self.0.path()).args(line.split_whitespace());
        keep_from_user(&mut command, self.0.path());
        command
    }

    fn spine(&self, line: &str) -> String {
        let output = self.command(binary(), line).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn start(&self, name: &str, command: &mut Command) -> Process {
        let mut process = Process::new(name, self.0.path().join(format!("{name}.log")));
        process.start(command).unwrap();
        process
    }

    fn server(&self, name: &str, command: &str) -> Process {
        let [peer, grpc, http] = [(); 3].map(|()| free_address());
        let line = format!(
            "{command} --name {name} --data-dir {name} --advertise 127.0.0.1 --peer-addr {peer} --grpc-addr {grpc} \
             --http-addr {http} --https-addr off --etcd-addr off --dns-addr off"
        );
        let mut server = self.start(name, &mut self.command(binary(), &line));
        server.await_ready(PATIENCE, || is_ready(http, PATIENCE)).unwrap();
        server
    }

    fn service(&self, program: &Path, grant: &str) -> (Process, SocketAddr) {
        let address = free_address();
        let mut command = self.command(program, &address.to_string());
        command.env("SPINE_CONTEXT", "prod").env("SPINE_TOKEN_FILE", grant);
        (self.start(&address.port().to_string(), &mut command), address)
    }

    fn context(&self) -> PathBuf {
        self.0.path().join(".config/spine/contexts/prod")
    }
}

/// Calls `front` until the receivers are gone, and publishes each greeting. Panics if a call fails.
async fn call_steadily(mut front: FrontClient<Channel>, greetings: Arc<watch::Sender<Greeting>>) {
    while !greetings.is_closed() {
        let mut request = Request::new(Person { name: "Ada".into() });
        request.set_timeout(PATIENCE);
        greetings.send_replace(front.greet(request).await.expect("no call fails").into_inner());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_call_fails_while_the_leader_is_killed_and_an_instance_is_replaced() {
    let (front, back, home) = (example("front"), example("back"), Home(tempfile::tempdir().unwrap()));
    let mut servers = vec![home.server("n1", "init --governance all")];
    let invite =
        |whom: &str| home.spine(&format!("invite {whom} --context n1/identity/context.env --timeout 1m"));
    let join = format!("join {}", invite("server --uses 2"));
    servers.extend(["n2", "n3"].map(|name| home.server(name, &join)));
    home.spine(&format!("context add prod {}", invite("operator")));
    home.spine("context use prod");
    home.spine("grant issue --subject back --write service:back --read key:back/ --ttl 1d --out back.grant");
    home.spine(
        "grant issue --subject front --write service:front --read service:back --read node:* --ttl 1d --out front.grant",
    );
    let builder = Builder::from_context(home.context().to_str().unwrap()).unwrap();
    let operator = builder.deadline(PATIENCE).exactly_once(true).build().unwrap();
    until_true("all servers vote", PATIENCE, async || {
        operator.members.list().await.unwrap().iter().filter(|member| member.votes == Some(true)).count() == 3
    })
    .await;
    operator.kv.put("back/settings", r#"{"salutation": "Hello"}"#).await.unwrap();

    let (mut old, _) = home.service(&back, "back.grant");
    let (mut front, _) = home.service(&front, "front.grant");
    let stub = FrontClient::new(operator.resolver("front").start().await.unwrap().channel());
    let (greetings, mut latest) = watch::channel(Greeting::default());
    let greetings = Arc::new(greetings);
    let callers = [(); 2].map(|()| tokio::spawn(call_steadily(stub.clone(), greetings.clone())));
    drop((greetings, stub));
    let mut await_greeting = async |text: &str, author: Option<SocketAddr>| {
        let is_wanted = |greeting: &Greeting| {
            greeting.text == text && author.is_none_or(|author| greeting.author == author.to_string())
        };
        tokio::time::timeout(PATIENCE, latest.wait_for(is_wanted)).await.unwrap().unwrap();
    };
    await_greeting("Hello, Ada", None).await;

    let leader = until(PATIENCE, async || {
        operator.members.list().await.unwrap().into_iter().find(|member| member.leader)
    });
    let leader = leader.await.unwrap().name;
    servers[["n1", "n2", "n3"].iter().position(|name| *name == leader).unwrap()].kill().unwrap();
    let (mut new, address) = home.service(&back, "back.grant");
    await_greeting("Hello, Ada", Some(address)).await;
    assert!(old.stop(PATIENCE).unwrap().unwrap().success(), "{}", old.output());
    let listed = operator.catalog.resolve("back").await.unwrap();
    assert_eq!((listed.registered, listed.targets[0].port), (1, address.port().into()));

    operator.kv.put("back/settings", "not JSON").await.unwrap();
    operator.kv.put("back/settings", r#"{"salutation": "Welcome"}"#).await.unwrap();
    await_greeting("Welcome, Ada", Some(address)).await;
    drop(latest);
    for caller in callers {
        caller.await.unwrap();
    }
    for service in [&mut front, &mut new] {
        assert!(service.stop(PATIENCE).unwrap().unwrap().success(), "{}", service.output());
    }
}
