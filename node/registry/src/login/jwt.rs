//! Verification of a JWT by the configuration of an auth method.

use std::{collections::HashMap, sync::Arc};

use serde::Deserialize;
use serde_json::{Map, Value, json};
use spine_core::WallTime;
use spine_model::filter::parse_bool;

use super::{ClaimField, Identity, keys::KeySet, method::JwtConfig};
use crate::{
    access::IdentityError,
    jwt::{Algorithm, UnverifiedJwt},
    limits::JWT_BYTES_MAX,
};

/// Endings of the names that issuers give to a claim with email addresses, in lower case.
const ADDRESS_ENDINGS: [&str; 4] = ["mail", "mails", "mail_address", "mailaddress"];

pub(super) type Claims = Map<String, Value>;

/// Parts of a JWT. Nothing is verified yet.
struct Parts<'a> {
    header: Header,
    claims: Claims,
    /// Header and claims as they were signed.
    message: &'a str,
    signature: Vec<u8>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that a verifier must understand.
    crit: Option<Value>,
}

impl<'a> Parts<'a> {
    fn parse(token: &'a str) -> Result<Self, IdentityError> {
        if token.len() > JWT_BYTES_MAX {
            let text = format!("it has {} bytes, at most {JWT_BYTES_MAX} are allowed", token.len());
            return Err(IdentityError::Malformed(text));
        }
        Self::parse_any_length(token)
    }

    /// An ID token travels in no header, and only a provider sends it, in a response of limited size.
    fn parse_any_length(token: &'a str) -> Result<Self, IdentityError> {
        let jwt = UnverifiedJwt::split(token)?;
        Ok(Self {
            header: jwt.header()?,
            claims: jwt.claims()?,
            message: jwt.message,
            signature: jwt.signature()?,
        })
    }
}

/// Issuer that a JWT names, and the id of the key with which it says to be signed. The JWT isn't verified
/// yet.
pub(super) fn origin(token: &str) -> Result<(String, Option<String>), IdentityError> {
    let parts = Parts::parse(token)?;
    let issuer = parts.claims.get("iss").and_then(Value::as_str);
    Ok((issuer.unwrap_or_default().to_owned(), parts.header.kid))
}

/// Verifies a JWT, and returns its holder.
///
/// # Errors
/// The first reason not to accept it. The signature is checked last, because that costs most.
pub(super) fn verify(
    config: &JwtConfig,
    keys: &KeySet,
    token: &str,
    now: WallTime,
) -> Result<Identity, IdentityError> {
    let claims = verified_claims(config, keys, Parts::parse(token)?, now)?;
    let (not_before, expires) = validity(config, &claims)?;
    Ok(Identity {
        not_before: Some(not_before),
        expires: Some(expires),
        ..identity(config, &Value::Object(claims))?
    })
}

/// Id of the key with which an ID token says to be signed.
pub(super) fn key_of_id_token(token: &str) -> Result<Option<String>, IdentityError> {
    Ok(Parts::parse_any_length(token)?.header.kid)
}

/// Verifies an ID token, and returns its claims.
pub(super) fn claims_of_id_token(
    config: &JwtConfig,
    keys: &KeySet,
    token: &str,
    now: WallTime,
) -> Result<Claims, IdentityError> {
    verified_claims(config, keys, Parts::parse_any_length(token)?, now)
}

fn verified_claims(
    config: &JwtConfig,
    keys: &KeySet,
    parts: Parts<'_>,
    now: WallTime,
) -> Result<Claims, IdentityError> {
    let algorithm = algorithm(config, &parts.header)?;
    let claims = &parts.claims;
    if let Some(issuer) = config.issuer()
        && claims.get("iss").and_then(Value::as_str) != Some(issuer)
    {
        return Err(unacceptable("its issuer isn't the one of the auth method"));
    }
    check_audience(config, claims)?;
    let (not_before, expires) = validity(config, claims)?;
    if now >= expires {
        return Err(IdentityError::Expired);
    }
    if now < not_before {
        return Err(IdentityError::NotYetValid);
    }
    if !keys.has_signed(algorithm, parts.header.kid.as_deref(), parts.message, &parts.signature) {
        return Err(unacceptable("no key of its issuer has signed it"));
    }
    Ok(parts.claims)
}

/// Algorithm of a header that the auth method accepts.
fn algorithm(config: &JwtConfig, header: &Header) -> Result<Algorithm, IdentityError> {
    let algorithm = Algorithm::named(&header.alg).filter(|algorithm| config.algorithms.contains(algorithm));
    let Some(algorithm) = algorithm else {
        let text = format!("the auth method doesn't allow the algorithm {:?}", header.alg);
        return Err(IdentityError::Unacceptable(text));
    };
    if header.crit.is_some() {
        return Err(unacceptable("it has an extension that isn't supported"));
    }
    Ok(algorithm)
}

fn check_audience(config: &JwtConfig, claims: &Claims) -> Result<(), IdentityError> {
    let audiences: Vec<&str> = match claims.get("aud") {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Array(list)) => list.iter().filter_map(Value::as_str).collect(),
        Some(one) => one.as_str().into_iter().collect(),
    };
    let bound = &config.audiences;
    if bound.is_empty() {
        // A token with an audience is meant for somebody else.
        return if audiences.is_empty() || config.accepts_any_audience() {
            Ok(())
        } else {
            Err(unacceptable("it has an audience, and the auth method has no BoundAudiences"))
        };
    }
    if bound.iter().any(|name| audiences.contains(&name.as_str())) {
        Ok(())
    } else {
        Err(unacceptable("its audience isn't one of the auth method's BoundAudiences"))
    }
}

/// Time from which and until which a token is accepted, with the allowed difference of the clocks. Where one
/// of the times is missing, it follows from the others, as in Consul.
fn validity(config: &JwtConfig, claims: &Claims) -> Result<(WallTime, WallTime), IdentityError> {
    let time = |name: &str| match claims.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(value) => seconds(value)
            .map(Some)
            .ok_or_else(|| IdentityError::Malformed(format!("the claim {name:?} isn't a time"))),
    };
    let issued = time("iat")?;
    let begins = time("nbf")?;
    let ends = time("exp")?;
    let latest_start = issued.max(begins);
    let expires = match (ends, latest_start) {
        (Some(ends), _) => ends,
        (None, Some(start)) => start.saturating_add(config.expiration_leeway),
        (None, None) => return Err(unacceptable("it has none of the claims exp, nbf and iat")),
    };
    let begins = begins.or(issued).unwrap_or_else(|| expires.saturating_sub(config.not_before_leeway));
    let skew = config.clock_skew;
    // A token from the future is wrong, whatever its other times are.
    let begins = begins.max(issued.unwrap_or_default());
    Ok((WallTime(begins.saturating_sub(skew)), WallTime(expires.saturating_add(skew))))
}

/// Converts a time in seconds, which may have a fraction, to milliseconds.
fn seconds(value: &Value) -> Option<u64> {
    let seconds = value.as_f64().filter(|seconds| (0.0..1e14).contains(seconds))?;
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range was checked")]
    let millis = (seconds * 1_000.0) as u64;
    Some(millis)
}

/// Holder with the claims that the auth method maps to names. A missing claim has no entry, so that selectors
/// can ask for it.
pub(super) fn identity(config: &JwtConfig, claims: &Value) -> Result<Identity, IdentityError> {
    let claim = |name| claim(claims, name);
    let unusable =
        |name: &str| IdentityError::Unacceptable(format!("the claim {name:?} is no text, number or boolean"));
    let mut values = Map::new();
    let mut variables = HashMap::new();
    for (name, target) in &config.claim_mappings {
        let value = claim(name).map(|value| text(value).ok_or_else(|| unusable(name)));
        let value = value.transpose()?;
        values.extend(value.clone().map(|value| (target.clone(), value.into())));
        variables.insert(format!("value.{target}"), value);
    }
    let mut lists = Map::new();
    for (name, target) in &config.list_claim_mappings {
        let elements = match claim(name) {
            None => continue,
            Some(Value::Array(list)) => &list[..],
            Some(one) => std::slice::from_ref(one),
        };
        let elements: Option<Vec<_>> = elements.iter().map(text).collect();
        let mut elements = elements.ok_or_else(|| unusable(name))?;
        // As in Consul. Otherwise `list.NAME is not empty` would hold for an empty text.
        elements.retain(|element| !element.is_empty());
        lists.insert(target.clone(), elements.into());
    }
    let mut unverified = Vec::new();
    for (map, mappings) in [("value", &config.claim_mappings), ("list", &config.list_claim_mappings)] {
        let addresses = mappings.iter().filter(|(name, _)| is_unverified_address(claims, name));
        unverified.extend(addresses.map(|(_, target)| ClaimField { map, name: target.clone() }));
    }
    let subject = claims.get("sub").and_then(Value::as_str).unwrap_or_default();
    Ok(Identity {
        subject: Arc::from(subject),
        fields: json!({ "value": values, "list": lists }),
        variables,
        unverified,
        not_before: None,
        expires: None,
    })
}

/// Claim by its name, or by a JSON pointer.
pub(super) fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    let found = if name.starts_with('/') { claims.pointer(name) } else { claims.get(name) };
    found.filter(|value| !value.is_null())
}

/// True if the claim `name` has an email address, and the issuer says anything but that it has verified it.
///
/// Issuers also nest the address or give it a prefix, as in `/user/email`. Then a flag beside it decides, and
/// otherwise the standard one. Some send the flag as a text. Without a flag the address counts: many issuers
/// have only verified addresses, and send none.
pub(super) fn is_unverified_address(claims: &Value, name: &str) -> bool {
    let lowercase = name.to_ascii_lowercase();
    let is_address =
        ADDRESS_ENDINGS.iter().any(|ending| lowercase.ends_with(ending)) || repeats_address(claims, name);
    let flag = || claim(claims, &format!("{name}_verified")).or_else(|| claim(claims, "email_verified"));
    is_address && flag().is_some_and(denies_verification)
}

/// True if a claim such as `preferred_username` has the text of `email`. The issuer always vouches for `sub`.
fn repeats_address(claims: &Value, name: &str) -> bool {
    let (Some(address), Some(value)) = (claims["email"].as_str(), claim(claims, name)) else { return false };
    let elements = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let mut texts = elements.iter().filter_map(Value::as_str);
    !matches!(name, "sub" | "/sub")
        && address.contains('@')
        && texts.any(|text| text.eq_ignore_ascii_case(address))
}

/// True for each value of `email_verified` but null and the spellings of true.
pub(super) fn denies_verification(flag: &Value) -> bool {
    !flag.is_null() && text(flag).and_then(|text| parse_bool(&text)) != Some(true)
}

/// Text of a claim. As in Consul, a number has no fraction.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(value) => Some(value.to_string()),
        Value::Number(number) => Some(match number.as_f64() {
            Some(float) if number.is_f64() => format!("{:.0}", float.trunc()),
            _ => number.to_string(),
        }),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

fn unacceptable(text: &str) -> IdentityError {
    IdentityError::Unacceptable(text.into())
}
