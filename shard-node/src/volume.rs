//! The account of a volume's free space, which all shards of a process share.
//!
//! From the last free byte upwards, space is kept for logs and flushes, for compactions, and for
//! deletes. `Purpose` decides which of these reserves a writer must leave.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// Space that new rows must leave for deletes and for small catalog writes.
const FOR_DELETES: u64 = 64 << 20;

/// Space for the segments that one log starts or preallocates.
const FOR_LOG: u64 = 48 << 20;

/// Retained tables are deleted once less than this part of the volume is left for new rows, within
/// these limits. The margin must last for the seconds that the deletion takes.
const MARGIN_PART: u64 = 20;
const MARGIN_MIN: u64 = 512 << 20;
const MARGIN_MAX: u64 = 4 << 30;

/// On a small volume, each reserve is limited to this part of it.
const PART_MAX: u64 = 8;
const COMPACTION_PART_MAX: u64 = 4;

/// Maximum age of a measurement. Other processes write at most about 100 MB in that time.
pub(crate) const MEASUREMENT_AGE_MAX: Duration = Duration::from_millis(100);

/// The inputs of a compaction are deleted within this time after it, unless a reader holds them.
const DELETION_DELAY: Duration = Duration::from_secs(2);

/// Spill files are charged in steps of this size.
const SPILL_STEP_BYTES: u64 = 1 << 20;

/// The accounts by device.
static ACCOUNTS: Mutex<BTreeMap<u64, Weak<Mutex<Account>>>> = Mutex::new(BTreeMap::new());
static NEXT_HANDLE: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A statement that adds or changes rows. It leaves all reserves.
    Rows,
    /// A transaction or a spill file, which may belong to a delete.
    Commit,
    Compaction,
}

/// The space that one shard may need at any time.
#[derive(Clone, Copy, Default)]
pub(crate) struct Claim {
    pub has_log: bool,
    pub flush: u64,
    pub compaction: u64,
}

#[derive(Default)]
struct Account {
    /// 0 if the system reports no free space.
    size: u64,
    /// A lower bound of the bytes that are free once all reservations are written.
    available: u64,
    measured_at: Option<Instant>,
    reserved: u64,
    /// The part of `reserved` that compactions hold, and the end of the last compaction.
    compacting: u64,
    compacted_at: Option<Instant>,
    claims: BTreeMap<u64, Claim>,
    /// The last reservation of a transaction that did not fit, with its time.
    refused: Option<(Instant, u64)>,
}

impl Account {
    /// An unknown part of the reservations is written already. Subtracting all of them would count
    /// that part twice, so the earlier result stands while the measurement allows it.
    fn note(&mut self, (free, size): (u64, u64)) {
        self.available = self.available.clamp(free.saturating_sub(self.reserved), free);
        (self.size, self.measured_at) = (size, Some(Instant::now()));
    }

    /// Returns the bytes that a writer may add, if it holds `total` bytes afterwards.
    fn spare(&self, purpose: Purpose, total: u64) -> Option<u64> {
        if self.size == 0 {
            return Some(u64::MAX);
        }
        let (mut logs, mut flushes, mut compaction) = (0, 0, 0);
        for claim in self.claims.values() {
            logs += FOR_LOG * u64::from(claim.has_log);
            flushes += claim.flush;
            // Compactions can take turns.
            compaction = claim.compaction.max(compaction);
        }
        let compaction =
            compaction.min(self.size / COMPACTION_PART_MAX).saturating_sub(self.compacting);
        let deletes = FOR_DELETES.min(self.size / PART_MAX);
        let returns_soon = || self.compacted_at.is_some_and(|it| it.elapsed() < DELETION_DELAY);
        let kept = match purpose {
            Purpose::Rows => compaction + deletes,
            Purpose::Commit if total == 0 || total <= deletes / 2 && returns_soon() => 0,
            Purpose::Commit => compaction,
            Purpose::Compaction => deletes / 2,
        };
        self.available.checked_sub(logs.min(self.size / PART_MAX) + flushes + kept)
    }
}

/// A handle of the account of the volume that holds a directory.
pub(crate) struct Volume {
    id: u64,
    path: PathBuf,
    account: Arc<Mutex<Account>>,
}

impl Volume {
    pub(crate) fn of(path: &Path) -> io::Result<Volume> {
        let (device, mut accounts) = (fs::metadata(path)?.dev(), ACCOUNTS.lock());
        let account = accounts.get(&device).and_then(Weak::upgrade).unwrap_or_default();
        accounts.insert(device, Arc::downgrade(&account));
        Ok(Volume {
            id: NEXT_HANDLE.fetch_add(1, Ordering::Relaxed),
            path: path.to_owned(),
            account,
        })
    }

    pub(crate) fn is_same(&self, other: &Volume) -> bool {
        Arc::ptr_eq(&self.account, &other.account)
    }

    /// Returns the free and the total bytes.
    pub(crate) fn measure(&self) -> Option<(u64, u64)> {
        let found = rustix::fs::statvfs(&self.path).ok().filter(|it| it.f_blocks > 0)?;
        Some((found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize))
    }

    /// Replaces the claim of this handle.
    pub(crate) fn claim(&self, claim: Claim) {
        self.account.lock().claims.insert(self.id, claim);
    }

    /// A refusal always rests on a new measurement.
    fn fits(&self, account: &mut Account, purpose: Purpose, bytes: u64, total: u64) -> bool {
        let is_recent = account.measured_at.is_some_and(|it| it.elapsed() < MEASUREMENT_AGE_MAX);
        if is_recent && account.spare(purpose, total) >= Some(bytes) {
            return true;
        }
        self.measure().inspect(|it| account.note(*it));
        account.spare(purpose, total) >= Some(bytes)
    }

    pub(crate) fn accepts_rows(&self) -> bool {
        self.fits(&mut self.account.lock(), Purpose::Rows, 0, 0)
    }

    /// Returns the bytes that are missing from the margin for new rows.
    pub(crate) fn shortage(&self) -> u64 {
        let mut account = self.account.lock();
        self.measure().inspect(|it| account.note(*it));
        let margin =
            (account.size / MARGIN_PART).clamp(MARGIN_MIN, MARGIN_MAX).min(account.size / 4);
        // A transaction that waits for space repeats its request.
        let waiting = account.refused.filter(|it| it.0.elapsed() < 3 * MEASUREMENT_AGE_MAX);
        (margin + waiting.map_or(0, |it| it.1))
            .saturating_sub(account.spare(Purpose::Rows, 0).unwrap_or(0))
    }

    /// Returns the size of the largest compaction that fits.
    pub(crate) fn spare_for_compaction(&self) -> u64 {
        let mut account = self.account.lock();
        self.measure().inspect(|it| account.note(*it));
        account.spare(Purpose::Compaction, 0).unwrap_or(0)
    }

    pub(crate) fn reserve(&self, purpose: Purpose, bytes: u64) -> Option<Reservation> {
        let mut reservation = Reservation { account: self.account.clone(), purpose, bytes: 0 };
        self.resize(&mut reservation, bytes).then_some(reservation)
    }

    /// Changes the size of a reservation of this volume. Returns false if it does not fit.
    pub(crate) fn resize(&self, reservation: &mut Reservation, bytes: u64) -> bool {
        let (mut account, added) = (self.account.lock(), bytes.saturating_sub(reservation.bytes));
        let is_granted = added == 0 && reservation.bytes > 0;
        if !is_granted && !self.fits(&mut account, reservation.purpose, added, bytes) {
            // No deletion makes room for more than the volume.
            if reservation.purpose == Purpose::Commit && bytes < account.size {
                account.refused = Some((Instant::now(), added));
            }
            return false;
        }
        account.available = account.available.saturating_sub(added);
        account.reserved = account.reserved + bytes - reservation.bytes;
        if reservation.purpose == Purpose::Compaction {
            account.compacting = account.compacting + bytes - reservation.bytes;
        }
        reservation.bytes = bytes;
        true
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        self.account.lock().claims.remove(&self.id);
    }
}

/// Bytes that no other writer gets. Once dropped, they count as written until a measurement.
pub(crate) struct Reservation {
    account: Arc<Mutex<Account>>,
    purpose: Purpose,
    bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut account = self.account.lock();
        account.reserved -= self.bytes;
        if self.purpose == Purpose::Compaction && self.bytes > 0 {
            account.compacting -= self.bytes;
            account.compacted_at = Some(Instant::now());
        }
    }
}

/// Charges the growth of a spill file, which has `size` bytes so far, to the volume of `path`.
pub(crate) fn charge_spill(path: &Path, size: u64, added: u64) -> io::Result<()> {
    let bytes =
        (size + added).next_multiple_of(SPILL_STEP_BYTES) - size.next_multiple_of(SPILL_STEP_BYTES);
    if bytes > 0 && Volume::of(path)?.reserve(Purpose::Commit, bytes).is_none() {
        return Err(io::Error::new(io::ErrorKind::StorageFull, "the remaining space is reserved"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1 << 30;

    #[test]
    fn reservation_excludes_other_writers_and_is_not_counted_twice() {
        let account = Arc::new(Mutex::new(Account::default()));
        // An empty path cannot be measured, so only the test changes the free space.
        let [one, other] =
            [0, 1].map(|id| Volume { id, path: PathBuf::new(), account: account.clone() });
        let set_free = |free| account.lock().note((free * GB, 100 * GB));
        set_free(10);
        let held = one.reserve(Purpose::Commit, 6 * GB).expect("free space");
        assert!(other.reserve(Purpose::Commit, 6 * GB).is_none());
        set_free(5);
        assert_eq!(other.spare_for_compaction(), 4 * GB - FOR_DELETES / 2);
        one.claim(Claim { compaction: 4 * GB, ..Claim::default() });
        assert!(!other.accepts_rows());
        drop((held, one));
        set_free(5);
        assert!(other.reserve(Purpose::Commit, 5 * GB).is_some());
    }

    #[test]
    fn reservation_larger_than_the_volume_is_no_shortage() {
        let volume = Volume { id: 0, path: PathBuf::new(), account: Arc::default() };
        volume.account.lock().note((10 * GB, 100 * GB));
        assert!(volume.reserve(Purpose::Commit, 200 * GB).is_none());
        assert_eq!(volume.shortage(), 0);
        assert!(volume.reserve(Purpose::Commit, 20 * GB).is_none());
        assert_eq!(volume.account.lock().refused.map(|it| it.1), Some(20 * GB));
    }
}
