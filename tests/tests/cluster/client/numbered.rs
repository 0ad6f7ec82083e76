//! Numbered writes that are sent again.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use spine_client::{Builder, Client, Error, Guard};
use spine_core::{Applied, Command, Renewal, Renewed, State, limits::SESSION_IDLE};
use spine_registry::{
    AdminCommand, AdminOutcome, Context, Error as ApiError, NodeStatus, Registry, access::AccessControl,
    hub::Hub, local::Local,
};
use spine_tests::local_api::{LocalApi, local};
use tokio::sync::watch;

/// Server that applies writes, but now and then reports an unknown outcome.
struct Forgetful {
    local: Arc<Local>,
    forgets: AtomicUsize,
}

impl Forgetful {
    async fn serve() -> (Arc<Self>, LocalApi) {
        let this = Arc::new(Self { local: local("").await, forgets: AtomicUsize::new(0) });
        let api = LocalApi::serve(this.clone());
        (this, api)
    }

    fn forget(&self, answers: usize) {
        self.forgets.store(answers, Ordering::Relaxed);
    }
}

#[async_trait]
impl Registry for Forgetful {
    async fn propose(&self, cx: &Context, command: Command) -> Result<Applied, ApiError> {
        let applied = self.local.propose(cx, command).await;
        let forgets = |left: usize| left.checked_sub(1);
        match self.forgets.try_update(Ordering::Relaxed, Ordering::Relaxed, forgets) {
            Ok(_) => Err(ApiError::Unknown("the answer was lost".into())),
            Err(_) => applied,
        }
    }

    async fn renew(&self, cx: &Context, renewal: Renewal) -> Result<Renewed, ApiError> {
        self.local.renew(cx, renewal).await
    }

    async fn view(&self, cx: &Context) -> Result<Arc<State>, ApiError> {
        self.local.view(cx).await
    }

    fn hub(&self) -> &Hub {
        self.local.hub()
    }

    fn access(&self) -> &Arc<AccessControl> {
        self.local.access()
    }

    fn status(&self) -> NodeStatus {
        self.local.status()
    }

    fn ready(&self) -> watch::Receiver<bool> {
        self.local.ready()
    }

    async fn admin(&self, cx: &Context, command: AdminCommand) -> Result<AdminOutcome, ApiError> {
        self.local.admin(cx, command).await
    }
}

fn builder(api: &LocalApi) -> Builder {
    Client::builder(&api.address().to_string()).deadline(Duration::from_secs(20))
}

#[tokio::test]
async fn what_was_applied_and_not_answered_is_sent_again_and_applied_once() {
    let (server, api) = Forgetful::serve().await;
    let numbered = builder(&api).exactly_once(true).build().unwrap();
    // The first write also opens the session.
    numbered.kv.put("k", "0").await.unwrap();
    for number in 1..=20 {
        server.forget(1 + number % 3);
        let before = numbered.kv.get("k").await.unwrap().unwrap();
        let guard = Guard::ModifyIndex(before.modify_index);
        let put = numbered.kv.put_if("k", number.to_string(), guard).await.unwrap();
        let after = numbered.kv.get("k").await.unwrap().unwrap();
        // A second application would have failed because of the guard.
        assert_eq!((after.value.as_ref(), after.modify_index), (number.to_string().as_bytes(), put.index));
        assert_eq!(after.version, before.version + 1);
    }

    // Without numbers, the client reports an unknown outcome and doesn't try again.
    let plain = builder(&api).build().unwrap();
    server.forget(1);
    let error = plain.kv.put("k", "21").await.unwrap_err();
    assert!(
        matches!(&error, Error::Unknown(why) if why.as_str().contains("the answer was lost")),
        "{error:?}"
    );
    assert_eq!(plain.kv.get("k").await.unwrap().unwrap().value, "21");
}

#[tokio::test]
async fn a_session_that_has_ended_is_followed_by_another() {
    let (server, api) = Forgetful::serve().await;
    let numbered = builder(&api).exactly_once(true).build().unwrap();
    numbered.kv.put("k", "1").await.unwrap();
    server.local.advance(SESSION_IDLE);
    numbered.kv.put("k", "2").await.unwrap();
    assert_eq!(numbered.kv.get("k").await.unwrap().unwrap().version, 2);
}

#[tokio::test]
async fn an_answer_that_never_comes_is_unknown_at_the_deadline() {
    let (server, api) = Forgetful::serve().await;
    let numbered = builder(&api).exactly_once(true).build().unwrap();
    numbered.kv.put("k", "1").await.unwrap();
    server.forget(usize::MAX);
    let hasty = numbered.within(Duration::from_millis(300));
    let error = hasty.kv.put("k", "2").await.unwrap_err();
    assert!(matches!(error, Error::Unknown(_)), "{error:?}");
    server.forget(0);
    assert_eq!(numbered.kv.get("k").await.unwrap().unwrap().version, 2);
}
