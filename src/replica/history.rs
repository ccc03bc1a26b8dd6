//! All kept points of a replica, found by following the links of the newest manifest.

use super::claims::Chain;
use super::contents::read_increments;
use super::format::{Epoch, Kind, Limits, ManifestHead, ObjectId, ObjectRef, PointEntry, SteadyTime};
use super::separate_damage;
use super::store::Objects;
use crate::collections::{SortedMap, SortedSet};
use crate::error::{Error, Result};
use crate::sys::map_in_parallel;
use crate::types::Timestamp;

/// A state of a directory that a replica can restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Point {
    /// When the state was taken, by the wall clock of the writer. [`RestoreOptions::at`](super::RestoreOptions::at) selects by it.
    pub time: Timestamp,
    /// The epoch of the writer. Each start and each takeover begins one.
    pub epoch: u32,
    /// The number of the point in its epoch.
    pub number: u64,
    /// The number of offsets that were written and deleted since the previous point, so that no point has them.
    pub gap_records: u64,
    /// Whether none of its objects is known to be missing or damaged.
    pub is_intact: bool,
}

impl Point {
    pub(super) fn new(id: ObjectId, time: Timestamp, gap_records: u64, is_intact: bool) -> Self {
        Point { time, epoch: id.epoch, number: id.number, gap_records, is_intact }
    }
}

/// A manifest and its kept increments.
#[derive(Debug)]
struct Group {
    /// The manifest comes first. There is none if it cannot be read.
    points: Vec<PointEntry>,
    /// Whether a point whose time is unknown follows.
    precedes_unreadable_point: bool,
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// The newest comes first.
    groups: Vec<Group>,
    /// The epochs that were listed.
    pub(super) epochs: Vec<Epoch>,
    /// Every object of those except claims, with its length.
    pub(super) listed: SortedMap<ObjectId, u64>,
    pub(super) temporary: Vec<String>,
    /// The objects that kept points need, and that are missing or damaged.
    pub(super) damage: SortedMap<ObjectId, Error>,
    /// The time of the oldest manifest that keeps increments, and the times of the oldest manifest whose successor differs and of
    /// that successor.
    pub(super) oldest: (Option<SteadyTime>, Option<(SteadyTime, SteadyTime)>),
}

impl History {
    /// Lists the epochs up to that of `newest`, and reads the head of each kept manifest.
    pub(super) fn read(objects: &Objects, newest: Chain) -> Result<Self> {
        History::read_with(objects, newest.last.epoch, Some(newest), None)
    }

    /// Like [`read`](History::read), but lists up to `last_epoch`. `limits` replace those of the newest manifest.
    pub(super) fn read_with(
        objects: &Objects,
        last_epoch: Epoch,
        newest: Option<Chain>,
        limits: Option<Limits>,
    ) -> Result<Self> {
        let mut history = History { epochs: objects.list_epochs()?, ..History::default() };
        history.epochs.retain(|epoch| *epoch <= last_epoch);
        let kinds = |epoch| [Kind::Manifest, Kind::Increment, Kind::Pack].map(|kind| (kind, epoch));
        let directories: Vec<(Kind, Epoch)> = history.epochs.iter().copied().flat_map(kinds).collect();
        for listing in map_in_parallel(&directories, objects.parallelism(), |it| objects.list(it.0, it.1, None))? {
            history.listed.extend(listing.objects);
            history.temporary.extend(listing.temporary);
        }
        history.follow_links(objects, newest, limits)?;
        for ObjectRef { id, len } in history.needed() {
            let problem = match history.listed.get(&id) {
                None => "is missing".to_owned(),
                Some(_) if len == 0 => "was unreadable when the writer started".to_owned(),
                Some(found) if *found != u64::from(len) => format!("should have {len} bytes"),
                Some(_) => continue,
            };
            history.damage.insert(id, id.damage(problem));
        }
        Ok(history)
    }

    fn follow_links(&mut self, objects: &Objects, newest: Option<Chain>, mut limits: Option<Limits>) -> Result<()> {
        let (mut heads, mut follows_unreadable) = (SortedMap::new(), false);
        // The increments of the next group, unless no manifest lists them.
        let mut next = newest.map(|newest| (newest, None::<Vec<PointEntry>>));
        while let Some((chain, increments)) = next.take() {
            let (head, object) = match self.read_manifest(objects, chain.manifest, &mut heads)? {
                Ok(read) => read,
                Err(error) => {
                    self.damage.insert(chain.manifest, error);
                    (next, follows_unreadable) = (self.chain_before(chain.manifest).map(|chain| (chain, None)), true);
                    continue;
                }
            };
            let mut points = vec![PointEntry::new(object, &head.info, head.packs)];
            let damage = match increments {
                Some(increments) => {
                    points.extend(increments);
                    None
                }
                None => read_increments(objects, chain.increments(), head.info.nonce, &mut |object, head| {
                    points.push(PointEntry::new(object, &head.info, head.packs));
                    Ok(())
                })?,
            };
            let precedes_unreadable_point = std::mem::take(&mut follows_unreadable) || damage.is_some();
            self.damage.extend(damage);
            self.groups.push(Group { points, precedes_unreadable_point });
            let limits = limits.get_or_insert(head.limits);
            let keeps_increments = limits.increments_from <= head.steady_time;
            let Some(link) =
                head.previous.filter(|link| link.manifest.kind == Kind::Manifest && link.manifest < chain.manifest)
            else {
                break;
            };
            if keeps_increments || limits.manifests_from <= link.steady_time {
                let increments = if keeps_increments { link.increments } else { Vec::new() };
                self.oldest.0 = (!increments.is_empty()).then_some(head.steady_time).or(self.oldest.0);
                self.oldest.1 = (!head.is_repetition).then_some((link.steady_time, head.steady_time)).or(self.oldest.1);
                next = Some((Chain::ending_at(link.manifest, None), Some(increments)));
            }
        }
        Ok(())
    }

    /// Reads the head of a manifest. It also reads some earlier ones into `heads`, because following the links one by one is slow.
    fn read_manifest(
        &self,
        objects: &Objects,
        id: ObjectId,
        heads: &mut SortedMap<ObjectId, Result<(ManifestHead, ObjectRef)>>,
    ) -> Result<Result<(ManifestHead, ObjectRef)>> {
        if let Some(head) = heads.remove(&id) {
            return Ok(head);
        }
        let earlier = self.listed.range(..id).rev().map(|(id, _)| *id).filter(|id| id.kind == Kind::Manifest);
        let ids: Vec<_> = [id].into_iter().chain(earlier).take(objects.parallelism()).collect();
        let read = map_in_parallel(&ids, ids.len(), |id| separate_damage(objects.read_head(*id)))?;
        *heads = ids.into_iter().zip(read).collect();
        Ok(heads.remove(&id).unwrap_or_else(|| Err(id.damage("is missing"))))
    }

    /// Returns the chain that the listing shows before a manifest whose link cannot be read.
    fn chain_before(&self, manifest: ObjectId) -> Option<Chain> {
        let mut points = self.listed.range(..manifest).rev().map(|(id, _)| *id).filter(|id| id.kind != Kind::Pack);
        let last = points.next()?;
        Some(Chain::ending_at(last, points.find(|id| id.kind == Kind::Manifest)))
    }

    /// Returns the objects that the kept points need, without duplicates and in ascending order.
    pub(super) fn needed(&self) -> Vec<ObjectRef> {
        let points = self.groups.iter().flat_map(|group| &group.points);
        let needed = points.flat_map(|point| point.packs.iter().copied().chain([point.object]));
        needed.collect::<SortedSet<_>>().into_iter().collect()
    }

    /// Returns the points with their chains, oldest first, and whether a point with an unknown time follows.
    fn points_with_chains(&self) -> impl Iterator<Item = (Point, Chain, bool)> {
        self.groups.iter().rev().flat_map(move |group| {
            let (mut is_intact, manifest) = (true, group.points.first().map(|first| first.object.id));
            group.points.iter().enumerate().map(move |(index, entry)| {
                is_intact &= entry.packs.iter().chain([&entry.object]).all(|it| !self.damage.contains_key(&it.id));
                let point = Point::new(entry.object.id, entry.time, entry.gap_records, is_intact);
                let is_last = index + 1 == group.points.len();
                (point, Chain::ending_at(entry.object.id, manifest), is_last && group.precedes_unreadable_point)
            })
        })
    }

    /// Returns the points, oldest first.
    pub(super) fn points(&self) -> impl Iterator<Item = Point> {
        self.points_with_chains().map(|(point, ..)| point)
    }

    /// Returns the chain of the last point at or before `time`. Fails if that may be one that cannot be read.
    ///
    /// The times decide, and not the order, because a wrong clock can give a later point an earlier time.
    pub(super) fn chain_at(&self, time: Timestamp) -> Result<Option<Chain>> {
        let found =
            self.points_with_chains().filter(|(point, ..)| point.time <= time).max_by_key(|(point, ..)| point.time);
        let after = |id| self.damage.iter().find(|(other, _)| other.kind != Kind::Pack && id <= Some(**other));
        let unreadable = match found {
            Some((point, chain, true)) if point.time < time => after(Some(chain.last)),
            None if self.groups.is_empty() => after(None),
            _ => None,
        };
        unreadable.map_or(Ok(found.map(|(_, chain, _)| chain)), |(_, error)| Err(error.clone()))
    }
}

/// Formats a time as RFC 3339 does, in UTC.
pub(super) fn describe_time(time: Timestamp) -> String {
    let is_leap = |year| year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let (mut days, millis) = (time.div_euclid(86_400_000), time.rem_euclid(86_400_000));
    let (mut year, mut month) = (1970 + 400 * days.div_euclid(146_097), 1);
    days = days.rem_euclid(146_097); // the days of 400 years
    loop {
        let len = if month == 2 { 28 + i64::from(is_leap(year)) } else { 30 + (month + month / 8) % 2 };
        if days < len {
            let (hours, minutes, seconds) = (millis / 3_600_000, millis / 60_000 % 60, millis / 1000 % 60);
            return format!(
                "{year:04}-{month:02}-{:02}T{hours:02}:{minutes:02}:{seconds:02}.{:03}Z",
                days + 1,
                millis % 1000
            );
        }
        (days, year, month) = (days - len, year + month / 12, month % 12 + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_described_in_utc() {
        assert_eq!(describe_time(-1), "1969-12-31T23:59:59.999Z");
        assert_eq!(describe_time(951_782_400_001), "2000-02-29T00:00:00.001Z");
        assert_eq!(describe_time(1_700_000_000_123), "2023-11-14T22:13:20.123Z");
        assert!(describe_time(i64::MAX).ends_with('Z') && describe_time(i64::MIN).ends_with('Z'));
    }
}
