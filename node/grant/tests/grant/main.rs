//! Tests of grants. They are one program, because each further program would have to be linked again after
//! each change.

#![expect(clippy::unwrap_used, reason = "a test")]

mod cache;
mod issue;
mod key_files;
mod limits;
mod random;
mod verify;

use biscuit_auth::{
    PrivateKey, UnverifiedBiscuit,
    builder::{BiscuitBuilder, BlockBuilder},
};
use spine_core::{
    Index, Ttl, WallTime,
    access::{Access, Authority, Governance, NamePattern, Reason, Resource, Rule, RuleSet},
};
use spine_grant::{Grant, NewGrant, PublicKey, Restrictions, SignedGrant, SigningKey, issue};

/// Present time of the tests: 2027-01-15T08:00:00Z.
const NOW: WallTime = WallTime(1_800_000_000_000);
const HOUR: u64 = 3_600_000;

/// Governance with one authority, and its key.
struct Cluster {
    key: SigningKey,
    governance: Governance,
    /// Index of the last change.
    index: u64,
}

impl Cluster {
    fn new() -> Self {
        let key = SigningKey::generate();
        let mut cluster = Self { governance: Governance::default(), index: 0, key };
        let root = authority("root", None, cluster.key.public());
        cluster.set(root);
        cluster
    }

    fn next(&mut self) -> Index {
        self.index += 1;
        Index(self.index)
    }

    fn set(&mut self, authority: Authority) {
        let index = self.next();
        self.governance.set_authority(index, authority).unwrap();
    }

    /// Issues a grant with `write service "photo"` for an hour.
    fn grant(&self) -> String {
        self.issue(photo())
    }

    fn issue(&self, restrictions: Restrictions) -> String {
        issue_with(&self.key, restrictions)
    }

    /// Verifies a grant at a time, without a cache.
    fn verify_at(&self, token: &str, now: WallTime) -> Result<Grant, Reason> {
        let grant = SignedGrant::check(token, &self.governance)?.judge(&self.governance)?;
        let authorizer = self.governance.authorizer(Ttl(0));
        authorizer.check_time(&grant.principal, now)?;
        Ok(grant)
    }

    fn verify(&self, token: &str) -> Result<Grant, Reason> {
        self.verify_at(token, NOW)
    }

    /// Reason why a grant isn't accepted.
    fn refusal(&self, token: &str) -> Reason {
        self.verify(token).unwrap_err()
    }
}

/// Authority without limits.
fn authority(name: &str, parent: Option<&str>, key: PublicKey) -> Authority {
    let all = Resource::ALL.map(|resource| Rule { resource, names: NamePattern::ALL, access: Access::Write });
    let mut authority = Authority::default();
    authority.name = name.into();
    authority.key = key.to_bytes().to_vec().into();
    authority.parent = parent.map(Into::into);
    authority.ceiling = RuleSet::new(all).unwrap();
    authority
}

fn issue_with(key: &SigningKey, restrictions: Restrictions) -> String {
    let grant = NewGrant { subject: "deploy".into(), issued: NOW, restrictions };
    issue(&grant, key).unwrap().as_str().to_owned()
}

/// `write service "photo"` for an hour.
fn photo() -> Restrictions {
    Restrictions {
        rules: Some(rules(&["write service photo"])),
        expires: Some(WallTime(NOW.0 + HOUR)),
        ..Restrictions::default()
    }
}

/// Rules as in `write service photo`. A name that ends in `*` is a prefix.
fn rules(texts: &[&str]) -> RuleSet {
    let rule = |text: &&str| {
        let [access, resource, name] = text.splitn(3, ' ').collect::<Vec<_>>().try_into().unwrap();
        Rule {
            resource: Resource::parse(resource).unwrap(),
            names: match name.strip_suffix('*') {
                Some(prefix) => NamePattern::Prefix(prefix.to_owned().into()),
                None => NamePattern::Exact(name.to_owned().into()),
            },
            access: Access::parse(access).unwrap(),
        }
    };
    RuleSet::new(texts.iter().map(rule)).unwrap()
}

/// Appends a block of Datalog to a grant, as other tools can.
fn append(token: &str, datalog: &str) -> String {
    let block = BlockBuilder::new().code(datalog).unwrap();
    biscuit(token).append(block).unwrap().to_base64().unwrap()
}

/// Decodes a grant as other tools do. They need the padding of base64, which Spine leaves out.
fn biscuit(token: &str) -> UnverifiedBiscuit {
    let padding = "=".repeat(token.len().next_multiple_of(4) - token.len());
    UnverifiedBiscuit::from_base64(format!("{token}{padding}")).unwrap()
}

/// Signs a first block of Datalog, as other tools can.
fn sign(key: &PrivateKey, key_id: u32, datalog: &str) -> String {
    let block = BiscuitBuilder::new().code(datalog).unwrap().root_key_id(key_id);
    block.build(key).unwrap().to_base64().unwrap()
}
