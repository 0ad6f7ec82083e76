//! Names of backups, and the choice of those to remove.

use std::{
    collections::BTreeMap,
    fmt,
    str::FromStr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use super::draft::UNFINISHED;

/// Name of a backup: `spine-CLUSTER.INDEX.TIME.snapshot`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BackupName {
    /// Id of the cluster.
    pub(super) cluster: String,
    /// Index of the state.
    pub(super) index: u64,
    /// Start of the backup, in whole seconds.
    pub(super) at: SystemTime,
}

impl BackupName {
    /// Name for a backup that begins at the wall time `wall`.
    pub(super) fn new(cluster: &str, index: u64, wall: Duration) -> Self {
        Self { cluster: cluster.to_owned(), index, at: UNIX_EPOCH + Duration::from_secs(wall.as_secs()) }
    }

    /// Number of its day since 1970.
    fn day(&self) -> u64 {
        self.at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / (24 * 60 * 60)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Some file systems don't allow colons.
        let at = humantime::format_rfc3339_seconds(self.at).to_string().replace(':', "-");
        write!(f, "spine-{}.{:020}.{at}.snapshot", self.cluster, self.index)
    }
}

/// Error: the name is not that of a backup.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NotABackup;

impl FromStr for BackupName {
    type Err = NotABackup;

    fn from_str(name: &str) -> Result<Self, NotABackup> {
        let parts: Vec<&str> = name.split('.').collect();
        let [cluster, index, at, "snapshot"] = parts[..] else {
            return Err(NotABackup);
        };
        let (date, time) = at.split_once('T').ok_or(NotABackup)?;
        let at = format!("{date}T{}", time.replace('-', ":"));
        Ok(Self {
            cluster: cluster.strip_prefix("spine-").ok_or(NotABackup)?.to_owned(),
            index: index.parse().map_err(|_| NotABackup)?,
            at: humantime::parse_rfc3339(&at).map_err(|_| NotABackup)?,
        })
    }
}

/// Selects the backups of a cluster from `files`, sorted from the oldest state to the newest.
pub(super) fn of_cluster<'a>(files: impl IntoIterator<Item = &'a str>, cluster: &str) -> Vec<BackupName> {
    let names = files.into_iter().filter_map(|file| file.parse().ok());
    let mut names: Vec<BackupName> = names.filter(|name: &BackupName| name.cluster == cluster).collect();
    names.sort();
    names
}

/// Selects the unfinished backups of a cluster.
pub(super) fn unfinished<'a>(files: impl IntoIterator<Item = &'a str>, cluster: &str) -> Vec<&'a str> {
    let is_unfinished = |file: &&str| {
        let name = file.strip_suffix(UNFINISHED).and_then(|name| name.parse().ok());
        name.is_some_and(|name: BackupName| name.cluster == cluster)
    };
    files.into_iter().filter(is_unfinished).collect()
}

/// Numbers of backups to keep.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    /// Number of the newest ones.
    pub(super) newest: usize,
    /// Number of days whose first backup stays too. Only days with a backup count, by UTC.
    pub(super) days: usize,
}

/// Selects the backups to remove from sorted `names`. `verified` has just been read back and always remains,
/// like every newer one.
pub(super) fn to_remove(names: &[BackupName], verified: &BackupName, keep: Retention) -> Vec<BackupName> {
    let mut first_of_day = BTreeMap::new();
    for name in names.iter().chain([verified]) {
        first_of_day.entry(name.day()).or_insert(name);
    }
    // A later day comes from a clock that was ahead. Its backup would keep its place until that day has passed.
    let daily: Vec<_> =
        first_of_day.range(..=verified.day()).map(|(_, name)| *name).rev().take(keep.days).collect();
    let older = names.iter().filter(|name| *name < verified);
    let mut older: Vec<BackupName> = older.cloned().collect();
    older.truncate((older.len() + 1).saturating_sub(keep.newest));
    older.retain(|name| !daily.contains(&name));
    older
}

/// Selects the backups of all clusters that may give way to the data, the oldest first. That is all but the newest.
pub(super) fn expendable<'a>(files: impl IntoIterator<Item = &'a str>) -> Vec<BackupName> {
    let mut names: Vec<BackupName> = files.into_iter().filter_map(|file| file.parse().ok()).collect();
    // A restored cluster continues above the numbers of the former one, and a clock may have been wrong.
    names.sort_by_key(|name| (name.index, name.at));
    names.pop();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(index: u64) -> BackupName {
        BackupName::new("a1", index, Duration::from_millis(1_797_843_082_900 + index))
    }

    #[test]
    fn a_name_contains_cluster_index_and_time() {
        let text = name(7).to_string();
        assert_eq!(text, "spine-a1.00000000000000000007.2026-12-21T08-51-22Z.snapshot");
        assert_eq!(text.parse(), Ok(name(7)));
    }

    #[test]
    fn files_of_other_clusters_are_ignored() {
        let other = BackupName::new("b2", 1, Duration::from_secs(1)).to_string();
        let (first, second) = (name(9).to_string(), name(10).to_string());
        let (of_other, of_first) = (format!("{other}.part"), format!("{first}.part"));
        let files =
            [&*second, "notes.txt", "spine-a1.7.yesterday.snapshot", &other, &of_other, &of_first, &first];
        assert_eq!(of_cluster(files, "a1"), [name(9), name(10)]);
        assert_eq!(unfinished(files, "a1"), [&of_first]);
    }

    #[test]
    fn the_oldest_are_removed_but_never_the_verified_one() {
        let names: Vec<BackupName> = (1..=5).map(name).collect();
        let to_remove =
            |names, verified: &_, newest| to_remove(names, verified, Retention { newest, days: 0 });
        assert_eq!(to_remove(&names, &name(5), 3), [name(1), name(2)]);
        assert_eq!(to_remove(&names, &name(5), 1).len(), 4);
        // Another leader has written a newer backup in the meantime.
        assert_eq!(to_remove(&names, &name(4), 1), [name(1), name(2), name(3)]);
        assert_eq!(to_remove(&names[..1], &name(1), 48), []);
    }

    #[test]
    fn the_first_backups_of_the_last_days_stay() {
        let mut kept = Vec::new();
        for hour in 5..=200 {
            let new = BackupName::new("a1", hour, Duration::from_hours(hour));
            let removed = to_remove(&kept, &new, Retention { newest: 2, days: 3 });
            kept.retain(|name| !removed.contains(name));
            kept.push(new);
        }
        assert_eq!(kept.iter().map(|name| name.index).collect::<Vec<_>>(), [144, 168, 192, 199, 200]);
    }

    #[test]
    fn a_backup_from_a_clock_that_was_ahead_takes_the_place_of_no_day() {
        let on_day = |index, day: u64| BackupName::new("a1", index, Duration::from_hours(24 * day));
        let names = [on_day(1, 1), on_day(2, 400), on_day(3, 2)];
        assert_eq!(to_remove(&names, &on_day(4, 2), Retention { newest: 1, days: 2 }), [on_day(2, 400)]);
    }

    #[test]
    fn all_but_the_newest_backup_give_way_to_the_data() {
        let former = BackupName::new("z9", 1, Duration::from_secs(1));
        let files = [name(10).to_string(), name(9).to_string(), "notes.txt".into(), former.to_string()];
        assert_eq!(expendable(files.iter().map(String::as_str)), [former, name(9)]);
    }
}
