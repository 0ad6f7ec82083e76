//! Each feature through each interface, at a usual size and at ten times that. One client asks one server or its agent,
//! so a cost that grows with the size stands out.

use std::{cell::Cell, fmt::Write, fs, ops::Range, process::Command, time::Instant};

use serde_json::json;
use spine_client::Client;
use spine_tests::spine_process::without_contexts;

use super::{NAME, calls::Instance, cluster::Cluster, dns::Resolver};
use crate::{
    BenchResult,
    http::Connection,
    load::{Figures, millis},
    paired::{
        figure::Figure,
        float,
        options::Column,
        step::{Step, both},
    },
    server::output_of,
};

/// Numbers of the items of each kind.
const SIZES: [usize; 2] = [300, 3_000];
/// Place of the agent among the processes.
const AGENT: usize = 1;

/// Method, path and body of the request with some number.
type Request = fn(usize) -> (&'static str, String, String);

/// Items that are loaded into a server. `service-0` gets as many instances as there are services.
const CATALOG: &[(&str, Request)] = &[
    ("register an instance", |node| registration(Instance { service: 0, node, version: 0 })),
    ("register a service", |service| registration(Instance { service: service + 1, node: 0, version: 0 })),
    ("put a key", |key| ("PUT", format!("/v1/kv/app/{key}"), "x".repeat(256))),
];
const RIGHTS: &[(&str, Request)] = &[
    ("create a policy", |n| {
        let rules = format!(r#"service "s{n}" {{ policy = "write" }}"#);
        ("PUT", "/v1/acl/policy".into(), json!({"Name": format!("p{n}"), "Rules": rules}).to_string())
    }),
    ("create a token", |n| {
        ("PUT", "/v1/acl/token".into(), json!({"Policies": [{"Name": format!("p{n}")}]}).to_string())
    }),
    ("create an intention", |n| {
        let body = json!({"SourceName": "web", "DestinationName": format!("s{n}"), "Action": "allow"});
        ("POST", "/v1/connect/intentions".into(), body.to_string())
    }),
];
const CATALOG_READS: &[&str] =
    &["/v1/health/service/service-0", "/v1/catalog/services", "/v1/kv/app/0", "/v1/kv/app/?recurse"];
const RIGHTS_READS: &[&str] = &["/v1/acl/policies", "/v1/acl/tokens", "/v1/connect/intentions"];
const PAGES: &[&str] =
    &["/ui/dc1/overview", "/ui/dc1/services", "/ui/dc1/services/service-0/instances", "/ui/dc1/nodes"];
/// Command lines that both programs know, and those of Spine alone.
const COMMON_COMMANDS: &[&str] = &["catalog services", "kv get app/0"];
const OWN_COMMANDS: &[&str] =
    &["overview", "overview service-0", "service list service-0", "run job -- true"];

/// Prints the seconds that a resolver's lookup takes.
const PYTHON_LOOKUPS: &str = "
import sys, timeit, hms_spine
with hms_spine.Spine(sys.argv[1]).resolver('service-0') as resolver:
    resolver.lookup()
    print(timeit.timeit(resolver.lookup, number=200) / 200)
";

pub(crate) async fn all(step: &mut Step<'_>) -> BenchResult {
    for nominal in SIZES {
        let size = step.plan.clients(nominal).max(3);
        let clusters = both(step.programs(), async |program| Cluster::start(step, program, 1).await).await?;
        let mut both_sides = AtSize { step, clusters, size };
        if both_sides.step.column == Column::Production {
            both_sides.requests(RIGHTS, RIGHTS_READS).await?;
            both_sides.apply("team", |n| format!("services = [\"t{n}\"]")).await?;
            both_sides.own_command("team list").await?;
        } else {
            both_sides.requests(CATALOG, CATALOG_READS).await?;
            both_sides.dns().await?;
            both_sides.commands().await?;
            both_sides.pages().await?;
            both_sides.clients().await?;
            both_sides.apply("key", |_| "value = \"x\"".into()).await?;
            both_sides.agent().await?;
        }
    }
    Ok(())
}

/// Both sides at one size.
struct AtSize<'a, 'b> {
    step: &'a mut Step<'b>,
    clusters: [Cluster; 2],
    size: usize,
}

impl AtSize<'_, '_> {
    async fn requests(&mut self, writes: &[(&str, Request)], reads: &[&str]) -> BenchResult {
        for (name, request) in writes {
            self.load(&format!("HTTP: {name}"), 0, *request).await?;
        }
        for path in reads {
            let open = async |cluster: &Cluster| cluster.management(0).await;
            let get = async |connection: &mut Connection, _| Ok(connection.must("GET", path, "").await?);
            self.paired(&format!("HTTP: GET {path}"), open, get).await?;
        }
        Ok(())
    }

    async fn dns(&mut self) -> BenchResult {
        let open = async |cluster: &Cluster| Resolver::open(cluster.dns[0]).await;
        self.paired("DNS: a large service", open, async |it, number| it.ask("service-0", number).await).await
    }

    async fn commands(&mut self) -> BenchResult {
        let programs = self.step.programs();
        for line in COMMON_COMMANDS {
            let open = async |cluster: &Cluster| {
                let program = programs[usize::from(cluster.is_consul)];
                Ok(command(cluster, program.command(), line))
            };
            self.paired(&format!("command: {line}"), open, async |it, _| output_of(it).map(drop)).await?;
        }
        for line in OWN_COMMANDS {
            self.own_command(line).await?;
        }
        Ok(())
    }

    async fn own_command(&mut self, line: &str) -> BenchResult {
        let mut command = command(&self.clusters[0], self.step.options.spine.command(), line);
        self.own(&format!("command: {line}"), async |_| output_of(&mut command).map(drop)).await
    }

    async fn pages(&mut self) -> BenchResult {
        let mut connection = self.clusters[0].connection(0).await?;
        for path in PAGES {
            self.own(&format!("UI: {path}"), async |_| Ok(connection.must("GET", path, "").await?)).await?;
        }
        Ok(())
    }

    async fn clients(&mut self) -> BenchResult {
        let client = Client::connect(&self.clusters[0].grpc[0].to_string())?;
        self.own("gRPC: get a key", async |_| Ok(client.kv.get("app/0").await.map(drop)?)).await?;
        let instances = async |_| Ok(client.catalog.instances("service-0").await.map(drop)?);
        self.own("gRPC: list the instances", instances).await?;
        let resolver = client.resolver("service-0").start().await?;
        self.own("Rust: a resolver's pick", async |_| Ok(resolver.pick().map(drop)?)).await?;

        let mut python = Command::new("python3");
        python.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../client/python/src"));
        python.args([
            "-B",
            "-c",
            PYTHON_LOOKUPS,
            &format!("http://{}", self.clusters[0].processes.address(0)),
        ]);
        let seconds: f64 = output_of(&mut python)?.trim().parse()?;
        let name = self.name("Python: a resolver's lookup");
        self.step.add_own(&name, vec![Figure::cost("mean", "ms", seconds * 1e3)]);
        Ok(())
    }

    /// Creates items of one kind from a file.
    async fn apply(&mut self, kind: &str, content: fn(usize) -> String) -> BenchResult {
        let (cluster, mut blocks) = (&self.clusters[0], String::new());
        for number in 0..self.size {
            writeln!(blocks, "{kind} \"t{number}\" {{ {} }}", content(number))?;
        }
        let file = cluster.processes.directory().join("items.hcl");
        fs::write(&file, &blocks)?;
        let mut apply = command(cluster, self.step.options.spine.command(), "apply -f");
        let began = Instant::now();
        output_of(apply.arg(file))?;
        let each = millis(began.elapsed()) / float(blocks.lines().count());
        cluster.processes.await_idle().await;
        let name = self.name(&format!("command: apply, for each {kind}"));
        self.step.add_own(&name, vec![Figure::cost("mean", "ms", each)]);
        Ok(())
    }

    async fn agent(&mut self) -> BenchResult {
        for (cluster, program) in self.clusters.iter_mut().zip(self.step.programs()) {
            let join = [format!("--join=http://{}", cluster.processes.address(0))];
            cluster.add_agent(program, &join).await?;
        }
        self.load("agent: register", AGENT, offer).await?;
        let (size, open) = (self.size, async |cluster: &Cluster| cluster.connection(AGENT).await);
        let change = async |connection: &mut Connection, number| {
            let (method, path, body) = offer(size + number);
            connection.must(method, &path, &body).await?;
            let removal = format!("/v1/agent/service/deregister/own-{}", size + number);
            Ok(connection.must("PUT", &removal, "").await?)
        };
        self.paired("agent: register and deregister one more", open, change).await
    }

    fn name(&self, load: &str) -> String {
        format!("{load}, {} items", self.size)
    }

    /// Sends one request for each item, to the process `at`.
    async fn load(&mut self, load: &str, at: usize, request: Request) -> BenchResult {
        let mut figures = [Vec::new(), Vec::new()];
        for (cluster, figures) in self.clusters.iter().zip(&mut figures) {
            let mut connection = cluster.management(at).await?;
            let send = async |number| {
                let (method, path, body) = request(number);
                Ok(connection.text(method, &path, &body).await.map(drop)?)
            };
            *figures = timed(cluster, 0..self.size, send).await?;
        }
        self.step.add_pair(&self.name(load), NAME, figures);
        Ok(())
    }

    async fn paired<C>(
        &mut self,
        load: &str,
        open: impl AsyncFn(&Cluster) -> BenchResult<C>,
        call: impl AsyncFn(&mut C, usize) -> BenchResult,
    ) -> BenchResult {
        let (name, calls, next) = (self.name(load), self.calls(), Cell::new(0));
        let sides =
            both(self.clusters.each_ref(), async |cluster| Ok((cluster, open(cluster).await?))).await?;
        let turn = async |(cluster, client): &mut (&Cluster, C)| {
            let first = next.replace(next.get() + calls);
            timed(cluster, first..first + calls, async |number| call(client, number).await).await
        };
        self.step.alternate(&name, NAME, sides, turn).await
    }

    async fn own(&mut self, load: &str, mut call: impl AsyncFnMut(usize) -> BenchResult) -> BenchResult {
        let name = self.name(load);
        for _ in 0..if self.step.wants(&name) { self.step.pairs } else { 0 } {
            let figures = timed(&self.clusters[0], 0..self.calls(), &mut call).await?;
            self.step.add_own(&name, figures);
        }
        Ok(())
    }

    /// Number of calls in a turn.
    fn calls(&self) -> usize {
        self.step.plan.clients(5)
    }
}

/// Makes one call after the other. The processor time is that of the server and its agent, until both are idle again.
async fn timed(
    cluster: &Cluster,
    numbers: Range<usize>,
    mut call: impl AsyncFnMut(usize) -> BenchResult,
) -> BenchResult<Vec<Figure>> {
    let (before, mut latencies) = (cluster.processes.threads(), Vec::new());
    for number in numbers {
        let began = Instant::now();
        call(number).await?;
        latencies.push(began.elapsed());
    }
    cluster.processes.await_idle().await;
    let (cpu, calls) = (cluster.processes.threads().since(&before).time, Figures::new(0.0, latencies));
    Ok(vec![
        Figure::cost("p50", "ms", calls.percentile_ms(50)),
        Figure::cost("server CPU", "ms/op", millis(cpu) / calls.count()),
    ])
}

fn command(cluster: &Cluster, program: Command, line: &str) -> Command {
    let mut command = without_contexts(program);
    cluster.lead_to_server(&mut command);
    command.args(line.split(' '));
    command
}

fn registration(instance: Instance) -> (&'static str, String, String) {
    ("PUT", "/v1/catalog/register".into(), instance.registration())
}

fn offer(number: usize) -> (&'static str, String, String) {
    let service = json!({"Name": format!("own-{number}"), "Port": 80, "Check": {"TTL": "1h"}});
    ("PUT", "/v1/agent/service/register".into(), service.to_string())
}
