//! Table of the native API's calls, with the class of each.

use spine_registry::route::{Effect, Priority};

/// Properties of a call that ports and agents need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallClass {
    /// Treatment by the limits for clients.
    pub priority: Priority,
    /// Part of the state that it may change.
    pub effect: Effect,
}

const READ: CallClass = CallClass { priority: Priority::Ordinary, effect: Effect::Read };
const WRITE: CallClass = CallClass { effect: Effect::CatalogWrite, ..READ };
const KEY_WRITE: CallClass = CallClass { effect: Effect::KeyWrite, ..READ };
const TRANSACTION: CallClass = CallClass { effect: Effect::Transaction, ..READ };
/// Report of a check, or a registration, which services repeat as their heartbeat.
const HEARTBEAT: CallClass = CallClass { priority: Priority::Vital, ..WRITE };
const RENEWAL: CallClass = CallClass { priority: Priority::Vital, ..KEY_WRITE };

/// Class of the call with this path. A call of Spine that this release doesn't know may change anything.
pub fn classify(path: &str) -> CallClass {
    match path.strip_prefix("/spine.v1.").and_then(|call| call.split_once('/')) {
        Some((service, method)) => declared(service, method).unwrap_or(WRITE),
        None if path.starts_with("/grpc.health.v1.Health/") => {
            CallClass { priority: Priority::Vital, ..READ }
        }
        // xDS and reflection.
        None => READ,
    }
}

fn declared(service: &str, method: &str) -> Option<CallClass> {
    macro_rules! calls {
        ($($service:ident { $($class:ident: $($method:ident)+);+ })*) => {
            match service {
                $(stringify!($service) => match method {
                    $($(stringify!($method))|+ => Some($class),)+
                    _ => None,
                },)*
                _ => None,
            }
        };
    }
    calls! {
        Admin { READ: SaveSnapshot Diagnose Debug UpgradeStatus; WRITE: FinalizeUpgrade }
        Audit { READ: ListAuditRecords WatchAuditRecords; KEY_WRITE: KeepAuditRecords }
        Autopilot { READ: GetAutopilot; WRITE: SetAutopilot }
        Catalog {
            READ: ListNodes ListServices ServiceInstances MeshInstances NodeInstances Resolve;
            HEARTBEAT: Register;
            WRITE: UpdateInstance Deregister
        }
        Effects { READ: PreviewChanges }
        Election { READ: Leader Observe; KEY_WRITE: Campaign Proclaim Resign }
        Enrollment { READ: Describe; WRITE: Enroll Renew }
        Events { READ: ListEvents; KEY_WRITE: FireEvent }
        Feed { READ: Follow }
        Governance {
            READ: GovernanceStatus ListAuthorities ListUsedCredentials Explain ExplainFor WhoCan MayCall WhoAmI;
            WRITE: SetGovernanceMode SetAuthority RevokeAuthority RevokeGrants RefuseGrantsBefore Login
                BeginLogin FinishLogin Logout CreateFirstToken
        }
        Health { READ: ListChecks GetHold; HEARTBEAT: UpdateCheck; WRITE: ReleaseHold SetHoldLimit }
        Identities {
            READ: ListInvitations ListIdentities DescribeOperator GetClusterCa;
            WRITE: Invite RevokeInvitation RevokeIdentity RotateClusterCa RotateKeys PutEtcdUser
        }
        KV { READ: Get List Count History Scan; KEY_WRITE: Put Delete Txn Compact }
        Lease { READ: Get List; KEY_WRITE: Grant; RENEWAL: Renew; WRITE: Revoke }
        Links { READ: ListLinks FollowExport; WRITE: AddLink RemoveLink SetExport }
        Lock { READ: Holder; KEY_WRITE: Acquire Release }
        Maintenance { WRITE: SetMaintenance }
        Members { READ: ListMembers ServerStatus; WRITE: RemoveMember Leave TransferLeadership }
        Mesh {
            READ: GetConfigEntry ListConfigEntries GetIntentions ListIntentions GetSplit GetDiscoveryChain
                GetCa GetLeaf;
            WRITE: RegisterSidecar PutConfigEntry DeleteConfigEntry PutIntentions PutSplit RotateCa
                RetireCaRoots ConfigureCa
        }
        Mirror { READ: GetMirror; WRITE: UpdateMirror }
        Objects { READ: ListObjects GetObject; WRITE: PutObject DeleteObject }
        Overview { READ: GetOverview GetServiceHistory }
        Proxies { READ: ListProxies }
        Queries { READ: ExecuteQuery ExplainQuery }
        Relay { READ: AskServer }
        Restore { WRITE: RestoreSnapshot }
        Secrets {
            READ: GetSecret ListSecrets SealStatus;
            KEY_WRITE: PutSecret RotateSecret DeleteSecret DestroySecretVersion RotateSeal
        }
        Sessions { KEY_WRITE: OpenSession }
        Transactions { TRANSACTION: Transact }
        Watch { READ: Watch }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn each_call_declares_its_class() {
        let files = FileDescriptorSet::decode(spine_proto::v1::FILE_DESCRIPTOR_SET).unwrap().file;
        for service in files.iter().flat_map(|file| &file.service) {
            for method in &service.method {
                let name = format!("{}/{}", service.name(), method.name());
                assert!(declared(service.name(), method.name()).is_some(), "add {name} to the table");
            }
        }
    }
}
