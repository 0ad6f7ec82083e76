//! Secrets and sealed keys in scripts. Encrypted values and sealed keys are texts there.

use std::{error::Error, sync::Arc};

use bytes::Bytes;
use goldenscript::ArgumentConsumer;
use spine_core::{
    EncryptedValue, ListSecrets, NewDataKey, OneSecret, Query, ResealedKey, SealedKeys, Secret, SecretDelete,
    SecretDone, SecretPut, SecretUpdate, SecretVersion, State,
};

use super::{
    parse::{expand, pos},
    show,
};

/// `secret CHANGE …`: the command that changes secrets and sealed keys.
pub(super) fn update(args: &mut ArgumentConsumer<'_>) -> Result<SecretUpdate, Box<dyn Error>> {
    let change = pos(args)?;
    Ok(match change {
        "put" => SecretUpdate::Put(SecretPut {
            name: expand(pos(args)?).into(),
            version: pos(args)?.parse()?,
            value: EncryptedValue {
                data_key: args.take_key("key").unwrap_or("k1").into(),
                bytes: text(args, "value"),
            },
        }),
        "delete" => SecretUpdate::Delete(SecretDelete {
            name: expand(pos(args)?).into(),
            version: args.take_key("version").map(str::parse).transpose()?,
        }),
        "destroy" => SecretUpdate::Destroy { name: pos(args)?.into(), version: pos(args)?.parse()? },
        "data_key" => SecretUpdate::AddDataKey(NewDataKey {
            id: expand(pos(args)?).into(),
            sealed: text(args, "sealed"),
            after: args.take_key("after").map(Into::into),
        }),
        "reseal" => {
            let table = pos(args)?;
            let key = ResealedKey {
                id: pos(args)?.into(),
                before: text(args, "before"),
                after: text(args, "after"),
            };
            match table {
                "data_key" => SecretUpdate::ResealDataKey(key),
                "ca_root" => SecretUpdate::ResealCaRoot(key),
                other => return Err(format!("no sealed key in {other:?}").into()),
            }
        }
        other => return Err(format!("no change {other:?}").into()),
    })
}

fn text(args: &mut ArgumentConsumer<'_>, key: &str) -> Bytes {
    expand(args.take_key(key).unwrap_or_default()).into()
}

pub(super) fn done(done: SecretDone) -> String {
    match done {
        SecretDone::Put { version } => format!("version {version} stored"),
        SecretDone::Deleted { found: true } => "deleted".into(),
        SecretDone::Deleted { found: false } => "deleted nothing".into(),
        SecretDone::VersionConflict { newest } => format!("conflict, the newest version is {newest}"),
        SecretDone::KeyStored => "key stored".into(),
        SecretDone::KeyConflict => "conflict, the key is another one".into(),
    }
}

/// Answers `one_secret NAME`, `secrets [prefix=P] [after=NAME]` and `sealed_keys`. Returns `None` for other
/// questions.
pub(super) fn ask(
    state: &State,
    question: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<Option<String>, Box<dyn Error>> {
    Ok(Some(match question {
        "one_secret" => show::answer(&OneSecret(pos(args)?.into()).ask(state), |found| {
            let Some(found) = found else { return "none".into() };
            let keys = found.data_keys.iter().map(|(id, key)| format!(" {id}={:?}", key.sealed));
            secret(&found.secret) + &keys.collect::<String>()
        }),
        "secrets" => {
            let query = ListSecrets {
                prefix: args.take_key("prefix").unwrap_or_default().into(),
                after: args.take_key("after").unwrap_or_default().into(),
            };
            show::answer(&query.ask(state), |rows| {
                show::lines(rows, |(name, row)| format!("{name}: {}", secret(row)))
            })
        }
        "sealed_keys" => show::answer(&SealedKeys.ask(state), |keys| {
            let list = |keys: &[(Arc<str>, Bytes)]| {
                let keys = keys.iter().map(|(id, sealed)| format!(" {id}={sealed:?}"));
                keys.collect::<String>()
            };
            let newest = keys.newest_data_key.as_deref().unwrap_or("-");
            format!("newest {newest}{}\nroots{}", list(&keys.data_keys), list(&keys.ca_roots))
        }),
        _ => return super::identity::ask(state, question, args),
    }))
}

fn secret(secret: &Secret) -> String {
    let version = |version: &SecretVersion| {
        let SecretVersion { number, value, index, .. } = version;
        format!("{number}={:?} by {}@{index}", value.bytes, value.data_key)
    };
    let versions: Vec<_> = secret.versions.iter().map(version).collect();
    format!("created={} [{}]", secret.create_index, versions.join(", "))
}
