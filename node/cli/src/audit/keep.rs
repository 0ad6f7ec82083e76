//! `spine audit keep`: shows and sets which audit records are kept.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use spine_core::Ttl;

use crate::{
    Connection, Format, Streams, duration,
    exit::Failure,
    facts::{Fact, Report, print_report},
};

/// One day in seconds.
const DAY: u64 = 24 * 3600;

/// Options of `spine audit keep`. Without any, the command shows what is in force.
#[derive(Args, Debug)]
pub(super) struct Keep {
    /// Largest number of records, from 1,000 to 1,000,000
    #[arg(long, value_name = "N")]
    records: Option<u64>,
    /// Largest age of a record, such as 90d, from 1d to 3650d
    #[arg(long, value_name = "TIME", value_parser = duration)]
    age: Option<Duration>,
}

/// Records that are kept.
#[derive(Serialize)]
struct KeepReport {
    records: u64,
    age_seconds: u64,
}

impl Report for KeepReport {
    fn facts(&self) -> Vec<Fact> {
        let age = if self.age_seconds.is_multiple_of(DAY) {
            format!("{}d", self.age_seconds / DAY)
        } else {
            humantime::format_duration(Duration::from_secs(self.age_seconds)).to_string()
        };
        vec![Fact::new("records", &self.records), Fact::new("age", &age)]
    }
}

impl Keep {
    pub(super) async fn run(
        &self,
        streams: &mut Streams<'_>,
        connection: &Connection,
        format: Format,
    ) -> Result<(), Failure> {
        let audit = connection.client(streams).await?.audit;
        let age_ms = self.age.map(|age| Ttl::from(age).0);
        let kept = audit.keep(self.records, age_ms).await?;
        let report = KeepReport { records: kept.records, age_seconds: kept.age_ms / 1_000 };
        print_report(streams, format, &report)
    }
}
