//! Calls through a proxy, counted by their results.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::mpsc::{self, TryRecvError},
    thread,
};

use reqwest::blocking::{Client, ClientBuilder};
use serde_json::Value;
use spine_tests::{http, wait::until_true};

use crate::mesh::WITHIN;

/// Calls from which shares are measured.
pub(crate) const SAMPLE: u32 = 5_000;

/// Number of calls by the name of the application that served them, or else by status or error.
pub(crate) type Answers = BTreeMap<String, u32>;

/// Client that keeps its connections open, and repeats nothing.
pub(crate) struct Caller {
    client: Client,
    url: String,
}

pub(crate) fn client() -> ClientBuilder {
    http::builder().http1_only().timeout(WITHIN)
}

impl Caller {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self::of_path(address, "/")
    }

    pub(crate) fn of_path(address: SocketAddr, path: &str) -> Self {
        Self { client: client().build().unwrap(), url: format!("http://{address}{path}") }
    }

    pub(crate) fn echo(&self) -> Result<Value, String> {
        let response = self.client.post(&self.url).send().map_err(|error| format!("{error:?}"))?;
        let (status, body) = (response.status(), response.json());
        body.ok().filter(|_| status.is_success()).ok_or_else(|| status.as_str().into())
    }

    pub(crate) fn call(&self) -> String {
        self.echo().map_or_else(|error| error, |echo| echo["name"].as_str().unwrap().into())
    }

    pub(crate) fn calls(&self, count: u32) -> Answers {
        tally((0..count).map(|_| self.call()))
    }

    pub(crate) fn await_answer(&self, answer: &str) {
        until_true(&format!("the answer {answer}"), WITHIN, || self.call() == answer);
    }

    /// Makes calls on two connections while `change` runs, and some more afterwards. Only `names` may answer.
    pub(crate) fn without_failures(&self, what: &str, names: &[&str], change: impl FnOnce()) {
        let answers = thread::scope(|scope| {
            let callers = [(); 2].map(|()| {
                let (running, ended) = mpsc::channel::<()>();
                let call = move || (ended.try_recv() == Err(TryRecvError::Empty)).then(|| self.call());
                (running, scope.spawn(|| std::iter::from_fn(call).collect::<Vec<_>>()))
            });
            change();
            let afterwards: Vec<_> = (0..200).map(|_| self.call()).collect();
            let threads = callers.map(|(_running, thread)| thread);
            tally(threads.into_iter().flat_map(|thread| thread.join().unwrap()).chain(afterwards))
        });
        println!("{what}: {answers:?}");
        assert!(answers.keys().all(|name| names.contains(&name.as_str())), "{what}: {answers:?}");
    }
}

/// Checks that `v2` gets 20 % of a sample within three standard deviations, and `v1` the rest. One correct
/// sample in 370 is outside, so a second one is taken then.
pub(crate) fn assert_80_20(what: &str, mut sample: impl FnMut() -> Answers) {
    let deviation = (f64::from(SAMPLE) * 0.8 * 0.2).sqrt();
    assert!((0..2).any(|_| {
        let answers = sample();
        println!("{what}: 80/20: {answers:?}");
        assert!(answers.keys().eq(["v1", "v2"]));
        f64::from(answers["v2"].abs_diff(SAMPLE / 5)) <= 3.0 * deviation
    }));
}

fn tally(results: impl Iterator<Item = String>) -> Answers {
    let mut answers = Answers::new();
    for result in results {
        *answers.entry(result).or_default() += 1;
    }
    answers
}
