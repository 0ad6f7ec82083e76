//! The registry's own work over HTTP: Consul's dialect beside do-nothing servers, and beside rnacos.

use std::{cell::RefCell, net::SocketAddr, time::Instant};

use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use spine_tests::{cluster::SERVERS, spine_process::free_address};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::{Step, both};
use crate::{
    BenchResult,
    etcd::{
        cluster::{Member, OPENED_AT_ONCE},
        do_nothing, ensure,
        figure::{Figure, Target},
        options::Program,
        plan::Plan,
        processes::Processes,
        turn::{self, Clients, THROUGHPUT, Targets, millis},
    },
    everyday::instance,
    http::Connection,
};

const CLIENTS: usize = 100;
/// Number of instances that each client renews in turn.
const OWN_INSTANCES: usize = 10;
const QUERY: &str = "/v1/health/service/queried";
const QUERIED_INSTANCES: usize = 10;
const RNACOS: &str = "rnacos";
/// Loads beside rnacos.
const REPORT: &str = "report to one server";
const REGISTRATION: &str = "registration at one server";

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
        let connections = connect(processes, plan.clients(CLIENTS)).await?;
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
            Api::Consul => self.connection.must("PUT", "/v1/agent/service/register", &instance(number)).await,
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

/// Path of a request about an instance. As in [`instance`], a hundred instances belong to one service.
fn nacos_path(resource: &str, number: usize) -> String {
    format!(
        "/nacos/v1/ns/{resource}?serviceName=web-{}&ip=127.0.0.1&port={}",
        number / 100,
        8000 + number % 100
    )
}

/// Opens connections, spread over the servers.
async fn connect(processes: &Processes, count: usize) -> BenchResult<Vec<Connection>> {
    let connections = stream::iter(0..count).map(async |at| {
        let mut connection = Connection::open(processes.address(at)).await?;
        // Any response shows that the server has accepted the connection, so that its backlog can't overflow.
        connection.call("GET", QUERY, "").await?;
        Ok(connection)
    });
    connections.buffered(OPENED_AT_ONCE).try_collect().await
}

/// Starts Spine's servers for clients of Consul's API.
async fn start_spine(step: &Step<'_>, servers: usize) -> BenchResult<Processes> {
    let mut processes = Processes::new(step.plan)?;
    let peers: Vec<_> = (0..servers).map(|_| free_address()).collect();
    for at in 0..servers {
        let (mut command, http) = (step.options.spine.command(), free_address());
        let member = Member { at, peers: &peers, data: &processes.data(at), credentials: None };
        member.configure_spine(&mut command, http);
        processes.add(command, http)?;
    }
    for at in 0..servers {
        processes.retry(at, async || send(processes.address(at), "GET", "/readyz", "").await).await?;
    }
    Ok(processes)
}

/// Sends a request that must succeed, on a connection of its own.
async fn send(server: SocketAddr, method: &str, path: &str, body: &str) -> BenchResult {
    Ok(Connection::open(server).await?.must(method, path, body).await?)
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

pub(super) async fn consul(step: &mut Step<'_>) -> BenchResult {
    let (plan, peer) = (step.plan, do_nothing::NAME);
    let (spine, limit) = (start_spine(step, SERVERS).await?, do_nothing::start(plan).await?);
    for number in 0..QUERIED_INSTANCES {
        register_queried(&spine, number, 0).await?;
    }
    let response = RefCell::new(get_list(spine.address(0), QUERY, "", QUERIED_INSTANCES).await?);
    let copy_response = async || {
        let response = response.borrow().clone();
        turn::all((0..SERVERS).map(|at| send(limit.address(at), "PUT", do_nothing::PREPARE, &response))).await
    };
    copy_response().await?;
    step.alternate("wake of 10000 blocking queries", peer, [true, false], async |is_spine| {
        if !*is_spine {
            return wake(&limit, plan, async |_| copy_response().await).await;
        }
        let figures = wake(&spine, plan, async |index| register_queried(&spine, 0, index).await).await?;
        response.replace(get_list(spine.address(0), QUERY, "", QUERIED_INSTANCES).await?);
        Ok(figures)
    })
    .await?;

    let mut sides = both([&spine, &limit], async |side| Agent::all(side, Api::Consul, plan).await).await?;
    let length = body_of(&response.borrow()).len() as u64;
    let query = async |agent: &mut Agent, _| {
        let response = agent.connection.call("GET", QUERY, "").await?;
        ensure((response.status, response.length) == (200, length), || format!("a query got {response:?}"))
    };
    step.alternate("health query", peer, sides.each_mut(), async |side| {
        side.turn(plan.turn, Targets::throughput(0.5), query).await
    })
    .await?;
    step.alternate("unchanged re-registration", peer, sides.each_mut(), async |side| {
        side.turn(plan.turn, Targets::throughput(0.4), async |agent, _| agent.register_again().await).await
    })
    .await?;
    step.alternate("registration", peer, sides, async |side| {
        side.turn(plan.turn, Targets::NONE, Agent::register_new).await
    })
    .await
}

/// Registers an instance of the queried service. Another `version` changes it.
async fn register_queried(spine: &Processes, number: usize, version: u64) -> BenchResult {
    let service = json!({"Service": "queried", "Port": 8080, "Tags": [format!("v{version}")]});
    let body = json!({"Node": format!("host-{number}"), "Address": "127.0.0.1", "Service": service});
    send(spine.address(0), "PUT", "/v1/catalog/register", &body.to_string()).await
}

/// Lets blocking queries wait, and measures the time from the start of a change to the last response.
/// `change` gets the index at which they wait.
async fn wake(
    processes: &Processes,
    plan: &Plan,
    change: impl AsyncFn(u64) -> BenchResult,
) -> BenchResult<Vec<Figure>> {
    let mut connections = connect(processes, plan.clients(10_000)).await?;
    let index = connections[0].call("GET", QUERY, "").await?.index;
    let path = &format!("{QUERY}?index={index}");
    let queries = turn::all(connections.iter_mut().map(|connection| async move {
        let response = connection.call("GET", path, "").await?;
        ensure(response.status == 200 && response.index > index, || format!("{path} got {response:?}"))
    }));
    let changed = async {
        // Servers that are idle again have read all queries.
        processes.await_idle().await;
        let start = (processes.cpu_seconds()?, Instant::now());
        change(index).await?;
        Ok(start)
    };
    let ((), (cpu, began)) = tokio::try_join!(queries, changed)?;
    let figures = vec![
        Figure::cost("last response", "ms", millis(began.elapsed())),
        Figure::cost("server CPU", "ms", (processes.cpu_seconds()? - cpu) * 1e3),
    ];
    drop(connections);
    processes.await_idle().await;
    Ok(figures)
}

pub(super) async fn rnacos(step: &mut Step<'_>) -> BenchResult {
    let Some(program) = &step.options.rnacos else {
        let missing = || {
            let figures = [Figure::rate(THROUGHPUT, f64::NAN), Figure::cost("server CPU", "us/op", f64::NAN)];
            figures.map(|figure| figure.target(Target::Ratio(1.0))).into()
        };
        for load in [REPORT, REGISTRATION] {
            step.add_pair(load, RNACOS, [missing(), missing()]);
        }
        return Ok(());
    };
    let plan = step.plan;
    let (spine, rnacos) = (start_spine(step, 1).await?, start_rnacos(program, plan).await?);
    let mut sides =
        [Agent::all(&spine, Api::Consul, plan).await?, Agent::all(&rnacos, Api::Nacos, plan).await?];
    let listed = (plan.clients(CLIENTS) * OWN_INSTANCES).min(100);
    get_list(spine.address(0), "/v1/health/service/web-0", "", listed).await?;
    get_list(rnacos.address(0), "/nacos/v1/ns/instance/list?serviceName=web-0", "/hosts", listed).await?;
    let ahead = Targets { cpu: Some(1.0), ..Targets::throughput(1.0) };
    step.alternate(REPORT, RNACOS, sides.each_mut(), async |side| {
        side.turn(plan.turn, ahead, async |agent, _| agent.report().await).await
    })
    .await?;
    step.alternate(REGISTRATION, RNACOS, sides, async |side| {
        side.turn(plan.turn, ahead, Agent::register_new).await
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
