//! Spine beside do-nothing servers, and beside rnacos. These figures have no targets.

use std::net::SocketAddr;

use serde_json::Value;
use spine_tests::{cluster::SERVERS, spine_process::free_address};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::{
    calls::{Instance, open_all, send},
    cluster::Cluster,
};
use crate::{
    BenchResult,
    http::Connection,
    paired::{
        do_nothing, ensure,
        loads::with_ttl,
        options::Program,
        plan::Plan,
        processes::Processes,
        step::{Step, both},
        turn::{self, Clients, Targets},
    },
};

const CLIENTS: usize = 100;
/// Number of instances that each client renews in turn.
const OWN_INSTANCES: usize = 10;
const QUERY: &str = "/v1/health/service/service-0";
const QUERIED_INSTANCES: usize = 10;
const RNACOS: &str = "rnacos";

#[derive(Clone, Copy)]
enum Api {
    Consul,
    Nacos,
}

/// Client with instances of its own.
struct Agent {
    api: Api,
    connection: Connection,
    first_instance: usize,
    renewals: usize,
}

impl Agent {
    /// Connects the clients of one side, and registers their instances.
    async fn all<'a>(processes: &'a Processes, api: Api, plan: &Plan) -> BenchResult<Clients<'a, Self>> {
        let connections =
            open_all(0..plan.clients(CLIENTS), async |at| Ok(Connection::open(processes.address(at)).await?))
                .await?;
        let agents = connections.into_iter().enumerate().map(async |(at, connection)| {
            let mut agent = Self { api, connection, first_instance: at * OWN_INSTANCES, renewals: 0 };
            for _ in 0..OWN_INSTANCES {
                agent.register_again().await?;
            }
            BenchResult::Ok(agent)
        });
        let agents = futures::future::try_join_all(agents).await?;
        processes.await_idle().await;
        Ok(Clients::new(processes, agents))
    }

    fn next_own(&mut self) -> usize {
        self.renewals += 1;
        self.first_instance + self.renewals % OWN_INSTANCES
    }

    async fn register_again(&mut self) -> BenchResult {
        let number = self.next_own();
        self.register(number).await
    }

    async fn register_new(&mut self, call: usize) -> BenchResult {
        self.register(CLIENTS * OWN_INSTANCES + call).await
    }

    async fn register(&mut self, number: usize) -> BenchResult {
        Ok(match self.api {
            Api::Consul => self.connection.must("PUT", "/v1/agent/service/register", &with_ttl(number)).await,
            Api::Nacos => self.connection.must("POST", &nacos_path("instance", number), "").await,
        }?)
    }

    async fn report(&mut self) -> BenchResult {
        let number = self.next_own();
        let path = match self.api {
            Api::Consul => format!("/v1/agent/check/pass/service:web-{number}"),
            Api::Nacos => nacos_path("instance/beat", number),
        };
        Ok(self.connection.must("PUT", &path, "").await?)
    }
}

/// Path of a request about an instance. As in [`with_ttl`], a hundred instances belong to one service.
fn nacos_path(resource: &str, number: usize) -> String {
    format!(
        "/nacos/v1/ns/{resource}?serviceName=web-{}&ip=127.0.0.1&port={}",
        number / 100,
        8000 + number % 100
    )
}

/// Gets a whole response with its head. Its JSON must have an array of `count` items at `pointer`.
async fn get_list(server: SocketAddr, path: &str, pointer: &str, count: usize) -> BenchResult<String> {
    let (mut socket, mut response) = (TcpStream::connect(server).await?, String::new());
    let request = format!("GET {path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await?;
    socket.read_to_string(&mut response).await?;
    let json: Value = serde_json::from_str(body_of(&response))?;
    let found = json.pointer(pointer).and_then(Value::as_array).map(Vec::len);
    ensure(found == Some(count), || format!("{path} doesn't list {count} instances: {response}"))?;
    Ok(response)
}

fn body_of(response: &str) -> &str {
    response.split_once("\r\n\r\n").unwrap_or_default().1
}

pub(crate) async fn beside_do_nothing(step: &mut Step<'_>) -> BenchResult {
    let (plan, peer) = (step.plan, do_nothing::NAME);
    let spine = Cluster::start(step, &step.options.spine, SERVERS).await?.processes;
    let limit = do_nothing::start(plan).await?;
    for number in 0..QUERIED_INSTANCES {
        let body = Instance { service: 0, node: number, version: 0 }.registration();
        send(spine.address(0), "PUT", "/v1/catalog/register", &body).await?;
    }
    let response = &get_list(spine.address(0), QUERY, "", QUERIED_INSTANCES).await?;
    turn::all((0..SERVERS).map(|at| send(limit.address(at), "PUT", do_nothing::PREPARE, response))).await?;

    let mut sides = both([&spine, &limit], async |side| Agent::all(side, Api::Consul, plan).await).await?;
    let length = body_of(response).len() as u64;
    let query = async |agent: &mut Agent, _| {
        let response = agent.connection.call("GET", QUERY, "").await?;
        ensure((response.status, response.length) == (200, length), || format!("a query got {response:?}"))
    };
    step.alternate("health query", peer, sides.each_mut(), async |side| {
        side.turn(plan.turn, Targets::NONE, query).await
    })
    .await?;
    step.alternate("unchanged re-registration", peer, sides.each_mut(), async |side| {
        side.turn(plan.turn, Targets::NONE, async |agent, _| agent.register_again().await).await
    })
    .await?;
    step.alternate("registration", peer, sides, async |side| {
        side.turn(plan.turn, Targets::NONE, Agent::register_new).await
    })
    .await
}

pub(crate) async fn beside_rnacos(step: &mut Step<'_>) -> BenchResult {
    let Some(program) = &step.options.rnacos else {
        println!("  not measured; name its binary in RNACOS_BIN");
        return Ok(());
    };
    let plan = step.plan;
    let spine = Cluster::start(step, &step.options.spine, 1).await?.processes;
    let rnacos = start_rnacos(program, plan).await?;
    let mut sides =
        [Agent::all(&spine, Api::Consul, plan).await?, Agent::all(&rnacos, Api::Nacos, plan).await?];
    let listed = (plan.clients(CLIENTS) * OWN_INSTANCES).min(100);
    get_list(spine.address(0), "/v1/health/service/web-0", "", listed).await?;
    get_list(rnacos.address(0), "/nacos/v1/ns/instance/list?serviceName=web-0", "/hosts", listed).await?;
    step.alternate("report to one server", RNACOS, sides.each_mut(), async |side| {
        side.turn(plan.turn, Targets::NONE, async |agent, _| agent.report().await).await
    })
    .await?;
    step.alternate("registration at one server", RNACOS, sides, async |side| {
        side.turn(plan.turn, Targets::NONE, Agent::register_new).await
    })
    .await
}

async fn start_rnacos(program: &Program, plan: &Plan) -> BenchResult<Processes> {
    let (mut processes, mut command) = (Processes::new(plan)?, program.command());
    let [http, grpc, console] = [(); 3].map(|()| free_address());
    command
        .env("RNACOS_DATA_DIR", processes.data(0))
        .env("RNACOS_SDK_HOST", http.ip().to_string())
        .env("RNACOS_HTTP_PORT", http.port().to_string())
        .env("RNACOS_GRPC_PORT", grpc.port().to_string())
        .env("RNACOS_HTTP_CONSOLE_PORT", console.port().to_string())
        // Its instances last as long as Spine's, and like Spine it logs no line for each request.
        .env("RNACOS_NAMING_HEALTH_TIMEOUT_SECOND", "60")
        .env("RNACOS_NAMING_INSTANCE_TIMEOUT_SECOND", "3600")
        .env("RUST_LOG", "warn");
    processes.add(command, http)?;
    processes.retry(0, async || send(http, "POST", &nacos_path("instance", 0), "").await).await?;
    Ok(processes)
}
