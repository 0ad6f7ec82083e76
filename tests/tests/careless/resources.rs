//! Tasks, threads and descriptors of this process.

use std::{fs, time::Duration};

use spine_client::Client;
use spine_testbed::wait;
use tokio::runtime::Runtime;

use crate::program;

const RETURN_WITHIN: Duration = Duration::from_secs(30);

/// The tasks of the client's own thread can't be counted. They show as the descriptors of their connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resources {
    tasks: usize,
    threads: usize,
    descriptors: usize,
}

impl Resources {
    /// Counts after a client has taken a lock, because its thread starts then and stays.
    pub(crate) fn at_rest(steady: &Runtime, addresses: &str) -> Self {
        let sockets = Self::sockets();
        program::runtime(0).block_on(async {
            let client = Client::builder(addresses).deadline(RETURN_WITHIN).build().unwrap();
            client.lock("first").acquire().await.unwrap().release().await.unwrap();
        });
        // Tokio keeps a few sockets for signals, from the first runtime on, which is `steady`.
        wait::until_true(RETURN_WITHIN, || Self::sockets() <= sockets);
        Self::count(steady)
    }

    /// Waits until there are no more than these. The error has the last count.
    pub(crate) fn await_return(self, steady: &Runtime) -> Result<(), Self> {
        wait::until_ok(RETURN_WITHIN, || {
            let now = Self::count(steady);
            let has_returned =
                now.tasks <= self.tasks && now.threads <= self.threads && now.descriptors <= self.descriptors;
            if has_returned { Ok(()) } else { Err(now) }
        })
    }

    fn count(steady: &Runtime) -> Self {
        Self {
            tasks: steady.metrics().num_alive_tasks(),
            threads: fs::read_dir("/proc/self/task").unwrap().count(),
            descriptors: fs::read_dir("/proc/self/fd").unwrap().count(),
        }
    }

    fn sockets() -> usize {
        let descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
        let targets = descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok());
        targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
    }
}
