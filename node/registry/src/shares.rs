//! Shares of a service's traffic, with the setting that decides them.

use std::fmt;

use spine_core::{
    ConfigKind, OneConfigEntry, ServiceSummary,
    stored::{ChainPart, ConfigKey, ServiceSplit, ServiceSubset},
};

use crate::View;

/// All traffic, in hundredths of a percent.
const WHOLE: u32 = 10_000;

/// Distribution of a service's traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shares {
    /// Setting that decides it.
    pub source: ShareSource,
    /// Shares.
    pub shares: Vec<Share>,
}

/// Setting that decides the shares. Config entries apply to the mesh; other clients follow the weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareSource {
    /// Config entry `service-splitter`.
    Split,
    /// Redirect or default subset of a `service-resolver`.
    Resolver,
    /// Present weights of the instances, by version.
    Weights,
}

impl ShareSource {
    /// Name of the source.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Split => "split",
            Self::Resolver => "resolver",
            Self::Weights => "weights",
        }
    }
}

/// Share of one version, subset or other service. It is displayed as `v1 80%`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share {
    /// Version or subset, after `SERVICE/` if it is that of another service.
    pub target: String,
    /// Share in hundredths of a percent.
    pub hundredths: u32,
}

impl Share {
    /// Share as text, such as `80%` or `0.5%`.
    pub fn percent(&self) -> String {
        format!("{}%", f64::from(self.hundredths) / 100.0)
    }

    pub(crate) fn of_split(own: &str, split: &ServiceSplit) -> Self {
        let ServiceSubset { service, subset } = &split.to;
        let is_own = service.is_empty() || service.eq_ignore_ascii_case(own);
        let target = match (is_own, subset.is_empty()) {
            (true, true) => own.to_owned(),
            (true, false) => subset.to_string(),
            (false, true) => service.to_string(),
            (false, false) => format!("{service}/{subset}"),
        };
        Self { target, hundredths: split.weight }
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.target, self.percent())
    }
}

/// Shares of a service that the sender has read. `None` if no config entry decides them, and no instance has
/// a version or none gets traffic.
pub fn of(view: &View, service: &ServiceSummary) -> Option<Shares> {
    let name = service.name.as_str();
    let part = |kind| {
        let row = view.ask(&OneConfigEntry(ConfigKey::new(kind, name))).ok()?.value?;
        Some(row.content.part.clone())
    };
    if let Some(ChainPart::Splitter(splits)) = part(ConfigKind::ServiceSplitter) {
        let shares = splits.iter().map(|split| Share::of_split(name, split)).collect();
        return Some(Shares { source: ShareSource::Split, shares });
    }
    if let Some(ChainPart::Resolver(resolver)) = part(ConfigKind::ServiceResolver) {
        let subset = Some(resolver.default_subset).filter(|subset| !subset.is_empty());
        let default = subset.map(|subset| ServiceSubset { service: "".into(), subset });
        if let Some(to) = resolver.redirect.map(|target| target.to).or(default) {
            let shares = vec![Share::of_split(name, &ServiceSplit { weight: WHOLE, to })];
            return Some(Shares { source: ShareSource::Resolver, shares });
        }
    }
    by_weight(service)
}

fn by_weight(service: &ServiceSummary) -> Option<Shares> {
    let total: u64 = service.weights.values().sum();
    if total == 0 || service.weights.keys().all(Option::is_none) {
        return None;
    }
    let shares = service.weights.iter().map(|(version, weight)| {
        // Whole percents are enough, except that a small share mustn't look like none or all.
        let exact =
            (u64::from(WHOLE) * weight).div_ceil(total).min(u64::from(WHOLE) - u64::from(*weight < total));
        let rounded = if (100..=9_900).contains(&exact) { (exact + 50) / 100 * 100 } else { exact };
        Share {
            target: version.as_deref().unwrap_or("no version").to_owned(),
            hundredths: u32::try_from(rounded).unwrap_or(WHOLE),
        }
    });
    Some(Shares { source: ShareSource::Weights, shares: shares.collect() })
}
