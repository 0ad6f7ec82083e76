//! `client/examples/lock.rs`.

use std::{error::Error, time::Duration};

use spine_client::{Client, Guard, proto::PutOutcome};

/// Time after which the lock is released if this program fails.
const TTL: Duration = Duration::from_secs(10);
/// Longest time to wait for the lock.
const WAIT: Duration = Duration::from_mins(1);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let mut next = |what: &str| args.next().ok_or(format!("{what} is missing: SERVERS ACCOUNT AMOUNT"));
    // An addition without a response is repeated, and takes effect once.
    let client = Client::builder(&next("SERVERS")?).exactly_once(true).build()?;
    let name = next("ACCOUNT")?;
    let amount: i64 = next("AMOUNT")?.parse()?;

    let lock = client.lock(format!("locks/{name}")).ttl(TTL).wait(WAIT);
    let guard = lock.acquire().await?;
    println!("our turn, with number {}", guard.fence());
    let account = Account { client, name };
    let worked = tokio::select! {
        worked = account.add(guard.fence(), amount) => worked,
        // Another program may hold the lock already, so we stop immediately.
        lost = guard.lost() => Err(format!("the lock was lost: {lost:?}").into()),
    };
    // Releases the lock in any case, so that the next program doesn't need to wait until the lease expires.
    let released = guard.release().await;
    println!("the balance is {}", worked?);
    Ok(released?)
}

/// Account that the lock protects. It stores the greatest fencing number that was used on it and rejects
/// lower ones. A lock alone can't stop a program that was paused, lost the lock in the meantime, and
/// continues.
struct Account {
    client: Client,
    name: String,
}

impl Account {
    /// Adds to the balance and returns the new one.
    async fn add(&self, fence: u64, amount: i64) -> Result<i64, Box<dyn Error>> {
        let row = self.client.kv.get(self.name.clone()).await?;
        let (last, balance, unchanged) = match &row {
            Some(row) => {
                let (last, balance) = parse(&row.value)?;
                (last, balance, Guard::ModifyIndex(row.modify_index))
            }
            None => (0, 0, Guard::Absent),
        };
        if fence < last {
            return Err(format!("number {fence} is older than {last}: another program holds the lock").into());
        }
        let balance = balance + amount;
        let value = format!("{fence} {balance}");
        // Only writes if the account hasn't changed since it was read. Otherwise another program has taken
        // the lock after us, or ignores it.
        let put = self.client.kv.put_if(self.name.clone(), value, unchanged).await?;
        match put.outcome() {
            PutOutcome::GuardFailed => Err(format!("{} was changed meanwhile", self.name).into()),
            _ => Ok(balance),
        }
    }
}

/// Parses the value of an account: the greatest fencing number, and the balance.
fn parse(value: &[u8]) -> Result<(u64, i64), Box<dyn Error>> {
    let text = std::str::from_utf8(value)?;
    let (fence, balance) = text.split_once(' ').ok_or("the value is not an account")?;
    Ok((fence.parse()?, balance.parse()?))
}
