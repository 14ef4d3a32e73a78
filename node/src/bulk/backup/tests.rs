//! Tests of repositories, without a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::memory::InMemory;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_client::{
    Conflict, KeyspaceInfo, KeyspaceKind, KeyspaceLayout, KeyspaceSpec, Value, View,
};
use shoal_protocol::id::{KeyspaceId, PARTITIONS_COUNT};
use shoal_protocol::time::WallTime;
use shoal_server::json::record;

use super::create::{FullSchedule, RepositoryState};
use super::lock::{RepositoryLock, STALE_AFTER};
use super::manifest::Manifest;
use super::merge::RunReader;
use super::prune::{Retention, Thinning};
use super::repository::{PARTS, manifest_path};
use super::writer::{BackupWriter, PartitionProgress, RunKind, WriterRole, compress};
use super::*;

/// A locked repository for the backups of one keyspace.
struct Rig {
    repository: Repository,
    lock: Arc<RepositoryLock>,
    cluster: &'static str,
    keyspace: u64,
    day: u64,
}

impl Rig {
    async fn new() -> Self {
        Self::of(Repository::new(InMemory::new(), "memory")).await
    }

    async fn of(repository: Repository) -> Self {
        let lock = Arc::new(RepositoryLock::take(&repository, STALE_AFTER).await.unwrap());
        Self { lock, repository, cluster: "here", keyspace: 1, day: 0 }
    }

    fn now(&self) -> WallTime {
        WallTime(self.day * WallTime::DAY_MS)
    }

    async fn plan(&self, cluster: &str, full: bool) -> Result<Manifest, Failure> {
        let spec = KeyspaceSpec::new(KeyspaceLayout::Key, KeyspaceKind::merging(Conflict::Lww));
        let info = KeyspaceInfo {
            id: KeyspaceId(self.keyspace),
            name: KeyspaceName::new("app").unwrap(),
            spec,
            area: None,
            is_renamed: false,
        };
        let state = RepositoryState::read(&self.repository).await?;
        FullSchedule { full, full_every: 7 }.plan(&state, cluster.into(), &[info], self.now()).await
    }

    /// Begins a backup in which each partition without a position is empty.
    async fn begin(&self, part_bytes: u64) -> BackupWriter {
        let latest = self.repository.latest_manifest().await.unwrap();
        let manifest = self
            .plan(self.cluster, latest.is_some_and(|it| it.cluster != self.cluster))
            .await
            .unwrap();
        let mut writer = BackupWriter::begin(
            &self.repository,
            &self.lock,
            manifest,
            part_bytes,
            WriterRole::Next,
        );
        for index in 0..PARTITIONS_COUNT {
            if writer.current().positions.of(index).is_empty() {
                writer.add(index, progress(RunKind::Whole, "")).await.unwrap();
            }
        }
        writer
    }

    /// Begins a backup, and stores a part with one key.
    async fn begin_with(&self, key: u32) -> BackupWriter {
        let mut writer = self.begin(1).await;
        writer.add(0, progress(RunKind::Changes, &flags(&[key]))).await.unwrap();
        writer
    }

    async fn back_up(&self, key: u32) -> Manifest {
        self.begin_with(key).await.publish(self.now()).await.unwrap()
    }

    async fn restored(&self, id: Option<&str>) -> Result<String, Failure> {
        let chain = self.chain(id).await?;
        chain.verify(&self.repository).await?;
        self.records_of(&chain).await
    }

    async fn chain(&self, id: Option<&str>) -> Result<Chain, Failure> {
        Chain::read(&self.repository, &self.repository.choose(id).await?, Selection::default())
            .await
    }

    async fn merge(&self, last: u64) -> Result<(), Failure> {
        let reader = RunReader::new(&self.repository, std::env::temp_dir());
        compaction::merge_all(&reader, &self.lock, last).await
    }

    /// Prunes as `backup run` does, and returns the numbers of the backups that were deleted.
    async fn thin(&self, is_alone: bool) -> Vec<u64> {
        let thinning = Some(Thinning { keep_hours: 24, is_alone });
        self.prune_by(Retention { keep_full: 1, keep_days: None, other_clusters: false, thinning })
            .await
    }

    async fn records_of(&self, chain: &Chain) -> Result<String, Failure> {
        let mut records =
            MergedRecords::start(&self.repository, &chain.keyspaces[0], std::env::temp_dir())
                .await?;
        let mut lines = String::new();
        while let Some(batch) = records.next().await? {
            lines += str::from_utf8(&batch).unwrap();
        }
        Ok(lines)
    }

    async fn verified(&self) -> Vec<&'static str> {
        let mut catalog = Catalog::read(&self.repository, None).await.unwrap();
        catalog.verify(&self.repository).await.unwrap();
        catalog.backups.iter().map(BackupSummary::status).collect()
    }

    /// Returns the numbers of the backups that were deleted.
    async fn prune(&self, keep_full: u32, keep_days: Option<u32>) -> Vec<u64> {
        self.prune_by(Retention { keep_full, keep_days, other_clusters: false, thinning: None })
            .await
    }

    async fn prune_by(&self, retention: Retention) -> Vec<u64> {
        let pruning = retention.plan(&self.repository, self.now()).await.unwrap();
        pruning.delete(&self.repository, self.now()).await.unwrap();
        pruning.backups.iter().map(|id| id.number).collect()
    }
}

fn progress(run: RunKind, lines: &str) -> PartitionProgress {
    let frame = if lines.is_empty() { Vec::new() } else { compress(lines.as_bytes()).unwrap() };
    let counts = RecordCounts { bytes: lines.len() as u64, ..RecordCounts::default() };
    PartitionProgress {
        run,
        frame,
        counts,
        position: "some".into(),
        ..PartitionProgress::default()
    }
}

/// Returns the lines of a key. The names are text that needs escapes, or no text.
fn lines_of(key: u32, view: &View) -> String {
    let collection = Bytes::from(vec![1; key as usize / 30 * 512]);
    let key = Bytes::from(vec![b'"', key as u8 * 6]);
    let lines = if *view == View::Absent {
        vec![record::deleted(&collection, &key)]
    } else {
        record::lines(&collection, &key, view)
    };
    lines.join("\n") + "\n"
}

fn flags(keys: &[u32]) -> String {
    keys.iter().map(|key| lines_of(*key, &View::Flag(true))).collect()
}

#[tokio::test]
async fn each_backup_of_a_chain_yields_the_newest_records_in_key_order_also_after_merges() {
    let rig = Rig::new().await;
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut present = BTreeMap::new();
    let mut states = Vec::new();
    for number in 0..12 {
        let mut writer = rig.begin(30_000).await;
        for partition in [0, 1, 2, 0] {
            let mut run = if rng.next_u32() % 12 == 0 { RunKind::Whole } else { RunKind::Changes };
            if run == RunKind::Whole {
                present.retain(|key, _| key % 3 != partition);
            }
            for key in (partition..40).step_by(3) {
                let long = Value::json(format!(
                    r#"{{"n":"{}","deleted":true}}"#,
                    number.to_string().repeat(9_000)
                ));
                let view = match rng.next_u32() % 12 {
                    0 => View::Register { values: vec![long] },
                    1 => View::Conflict(vec![View::Flag(true), View::Counter(number)]),
                    2 => View::Absent,
                    _ if run != RunKind::Continued => View::Counter(number),
                    _ => continue,
                };
                writer
                    .add(
                        partition as u16,
                        progress(std::mem::take(&mut run), &lines_of(key, &view)),
                    )
                    .await
                    .unwrap();
                present.insert(key, view);
            }
        }
        writer.store_parts().await.unwrap();
        present.retain(|_, view| *view != View::Absent);
        let expected: String = present.iter().map(|(key, view)| lines_of(*key, view)).collect();
        states.push((writer.publish(rig.now()).await.unwrap().id.to_string(), expected));
    }
    for last_merged in [0, 4, 7, 12] {
        rig.merge(last_merged).await.unwrap();
        for (id, expected) in &states {
            assert!(rig.restored(Some(id)).await.unwrap() == *expected, "{id}, {last_merged}");
        }
    }
    let chain = Catalog::read(&rig.repository, rig.repository.ids().await.unwrap().last()).await;
    let numbers: Vec<_> = chain.unwrap().backups.iter().map(|backup| backup.id.number).collect();
    assert_eq!(numbers, [1, 4, 7, 12]);
}

#[tokio::test]
async fn a_merge_disturbs_neither_a_restore_nor_a_backup_that_has_begun() {
    let mut rig = Rig::new().await;
    rig.day = 2;
    for key in 1..=4 {
        rig.back_up(key).await;
    }
    let restoring = rig.chain(None).await.unwrap();
    let mut running = rig.begin_with(5).await;

    rig.merge(4).await.unwrap();
    assert_eq!(rig.thin(true).await, [0; 0]);
    assert_eq!(rig.records_of(&restoring).await.unwrap(), flags(&[1, 2, 3, 4]));
    running.publish(rig.now()).await.unwrap();
    assert_eq!(rig.restored(None).await.unwrap(), flags(&[1, 2, 3, 4, 5]));
    assert_eq!(rig.plan("here", false).await.unwrap().keyspaces[0].positions.of(0), "some");
}

#[tokio::test]
async fn covered_backups_are_deleted_after_a_day_unless_a_reader_has_a_hold() {
    let mut rig = Rig::new().await;
    for (key, day) in (1..).zip([0, 0, 0, 0, 1, 1]) {
        rig.day = day;
        rig.back_up(key).await;
    }
    rig.merge(6).await.unwrap();

    // This reader begins after the plan was made.
    let thinning = Some(Thinning { keep_hours: 24, is_alone: true });
    let retention = Retention { keep_full: 1, keep_days: None, other_clusters: false, thinning };
    let pruning = retention.plan(&rig.repository, rig.now()).await.unwrap();
    let hold = Hold::take(&rig.repository, "0123456789abcdef").await;
    assert!(pruning.delete(&rig.repository, rig.now()).await.is_err());
    assert_eq!(rig.thin(true).await, [0; 0]);
    assert_eq!(rig.restored(Some("3")).await.unwrap(), flags(&[1, 2, 3]));

    hold.release().await;
    assert_eq!(rig.thin(true).await, [2, 3]);
    assert_eq!(rig.verified().await, ["complete"; 4]);
    assert_eq!(rig.restored(Some("5")).await.unwrap(), flags(&[1, 2, 3, 4, 5]));
    assert_eq!(rig.repository.list(PARTS).await.unwrap().len(), 6, "four own and two merged parts");

    // The hold of a killed reader ends. Holds have real times, so this is decades later.
    drop(Hold::take(&rig.repository, "0123456789abcdef").await);
    rig.back_up(7).await;
    rig.day = 2;
    rig.back_up(8).await;
    rig.day = 100_000;
    assert_eq!(rig.thin(true).await, [5]);
}

#[tokio::test]
async fn an_interrupted_merge_or_thinning_breaks_no_backup_and_leaves_no_file_for_ever() {
    let mut rig = Rig::new().await;
    for key in 1..=4 {
        rig.back_up(key).await;
    }
    let ids = rig.repository.ids().await.unwrap();
    let parts_count = async |rig: &Rig| rig.repository.list(PARTS).await.unwrap().len();

    // The merge has stored its part, but not its manifest.
    let unmerged = rig.repository.get(&manifest_path(&ids[3])).await.unwrap().unwrap();
    rig.merge(4).await.unwrap();
    rig.repository.put(&manifest_path(&ids[3]), unmerged.into()).await.unwrap();
    rig.day = 2;
    rig.back_up(5).await;
    rig.prune(1, None).await;
    assert_eq!(rig.thin(false).await, [0; 0]);
    assert_eq!(parts_count(&rig).await, 6, "a full backup in the background may need the part");
    rig.thin(true).await;
    assert_eq!(parts_count(&rig).await, 5);

    // The thinning has deleted one manifest, but no part.
    rig.merge(5).await.unwrap();
    rig.repository.delete(&manifest_path(&ids[2])).await.unwrap();
    assert_eq!(rig.verified().await, ["complete"; 4]);
    assert_eq!(rig.thin(true).await, [2]);
    assert_eq!(parts_count(&rig).await, 4);
    assert_eq!(rig.restored(None).await.unwrap(), flags(&[1, 2, 3, 4, 5]));
}

#[tokio::test]
async fn a_time_chooses_the_last_backup_that_ended_before_it() {
    let rig = Rig::new().await;
    // All three begin at 0.
    for ended_at in [10_000, 20_000, 30_000] {
        rig.begin_with(1).await.publish(WallTime(ended_at)).await.unwrap();
    }
    rig.merge(3).await.unwrap();
    let chosen = async |text| {
        rig.repository.last_before(parse_time(text).unwrap()).await.ok().map(|id| id.number)
    };
    assert_eq!(chosen("1970-01-01T00:00:10Z").await, None);
    assert_eq!(chosen("1970-01-01T00:00:29.999Z").await, Some(2));
    assert_eq!(chosen("1970-01-01T01:01+01:00").await, Some(3));
    assert!(parse_time("1970-01-01T00:01:00").is_err(), "a time needs its zone");
}

#[tokio::test]
async fn an_interrupted_backup_is_not_offered_and_the_next_one_continues_it() {
    let rig = Rig::new().await;
    drop(rig.begin_with(1).await);
    assert_eq!(rig.restored(None).await.unwrap_err().code(), "backup");
    rig.back_up(2).await;
    drop(rig.begin_with(3).await);
    assert_eq!(rig.restored(None).await.unwrap(), flags(&[1, 2]));
    assert_eq!(
        rig.plan("here", true).await.unwrap().parts().count(),
        0,
        "a full backup continues no incremental one"
    );
    rig.back_up(4).await;
    assert_eq!(rig.restored(None).await.unwrap(), flags(&[1, 2, 3, 4]));
}

#[tokio::test]
async fn a_missing_or_altered_file_breaks_its_backup_and_the_later_ones_of_its_chain() {
    let rig = Rig::new().await;
    let _ = rig.back_up(1).await;
    let second = rig.back_up(2).await;
    let _ = rig.back_up(3).await;
    for path in [&manifest_path(&second.id), &second.keyspaces[0].parts[0].path] {
        let intact = rig.repository.get(path).await.unwrap().unwrap().to_vec();
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 1;
        for damaged in [Some(flipped), Some(intact[1..].to_vec()), None] {
            match damaged {
                Some(bytes) => rig.repository.put(path, bytes).await.unwrap(),
                None => rig.repository.delete(path).await.unwrap(),
            }
            assert!(
                matches!(
                    rig.verified().await[..],
                    ["complete", "broken"] | ["complete", "broken", "broken"]
                ),
                "{path}"
            );
            assert_eq!(rig.restored(None).await.unwrap_err().code(), "damaged");
        }
        assert_eq!(rig.plan("here", false).await.unwrap().parent, None);
        assert_eq!(rig.restored(Some("1")).await.unwrap(), flags(&[1]));
        rig.repository.put(path, intact).await.unwrap();
    }
}

#[tokio::test]
async fn found_damage_is_remembered_until_the_part_verifies_again() {
    let rig = Rig::new().await;
    let first = rig.back_up(1).await;
    let second = rig.back_up(2).await;
    let path = &first.keyspaces[0].parts[0].path;
    let intact = rig.repository.get(path).await.unwrap().unwrap().to_vec();
    rig.repository.put(path, vec![0; intact.len()]).await.unwrap();
    assert_eq!(rig.verified().await, ["broken"; 2]);
    assert_eq!(rig.prune(1, None).await, [0; 0]);
    assert_eq!(Catalog::read(&rig.repository, None).await.unwrap().backups[1].status(), "broken");
    assert_eq!(rig.plan("here", false).await.unwrap().parent, None);

    rig.repository.put(path, intact).await.unwrap();
    assert_eq!(rig.verified().await, ["complete"; 2]);
    assert_eq!(rig.plan("here", false).await.unwrap().parent, Some(second.id));
}

#[tokio::test]
async fn a_repository_is_made_only_on_request_and_its_backups_need_no_label() {
    let root = tempfile::tempdir().unwrap();
    let at = |path: &str| Location { repository: root.path().join(path).display().to_string() };
    assert!(at("unmounted/a").init().await.is_err());
    assert!(at("").open().await.is_err() && at("backups").open().await.is_err());
    at("backups").init().await.unwrap();
    assert!(at("backups").init().await.is_err());

    let rig = Rig::of(at("backups").open().await.unwrap()).await;
    rig.back_up(1).await;
    std::fs::remove_file(root.path().join("backups/shoal-repository")).unwrap();
    assert!(at("backups").open().await.is_ok());
    assert!(at("").open().await.is_err() && at("backups/backups").open().await.is_err());
}

#[cfg(unix)]
#[tokio::test]
async fn stray_and_copied_files_stop_nothing_and_are_not_pruned() {
    use std::ffi::OsStr;
    use std::fs;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::{DirBuilderExt, symlink};

    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let mut foreign_files = Vec::new();
    let folders = ["", "backups", "locks", "parts", "parts/000001"].map(|folder| root.join(folder));
    for folder in &folders {
        fs::create_dir_all(folder).unwrap();
        for name in
            [&b"Icon\r"[..], b"caf\xe9.txt", b"manifest.json", b"000009", b"000009-notes.json.zst"]
        {
            foreign_files.push(folder.join(OsStr::from_bytes(name)));
            fs::write(foreign_files.last().unwrap(), "{}").unwrap();
        }
        for (link, target) in
            [("cycle", "."), ("itself", "itself"), ("dangling", "nowhere"), ("1", "000002")]
        {
            symlink(target, folder.join(link)).unwrap();
        }
        fs::DirBuilder::new().mode(0o000).create(folder.join("lost+found")).unwrap();
    }

    let location = Location { repository: root.display().to_string() };
    let mut rig = Rig::of(location.init().await.unwrap()).await;
    for (key, day) in [(1, 0), (2, 7), (3, 8)] {
        rig.day = day;
        let backup = rig.back_up(key).await;
        for path in [&manifest_path(&backup.id), &backup.keyspaces[0].parts[0].path] {
            for (from, to) in [
                (".", " copy."),
                (".zst", ".zst.bak"),
                ("/", "/old/"),
                ("/app", " (1)/app"),
                ("/", "/._"),
            ] {
                let copy = root.join(path.replacen(from, to, 1));
                if !copy.exists() {
                    fs::create_dir_all(copy.parent().unwrap()).unwrap();
                    fs::copy(root.join(path), &copy).unwrap();
                    foreign_files.push(copy);
                }
            }
        }
    }

    assert_eq!(rig.verified().await, ["complete"; 3]);
    assert_eq!(rig.prune(1, None).await, [1]);
    lock::remove_all(&rig.repository).await.unwrap();
    assert_eq!(rig.restored(None).await.unwrap(), flags(&[2, 3]));
    assert_eq!(rig.repository.list(PARTS).await.unwrap().len(), 2);
    assert_eq!(foreign_files.iter().find(|foreign| !foreign.exists()), None);
    for folder in folders.iter() {
        fs::remove_dir(folder.join("lost+found")).unwrap();
    }
}

#[tokio::test]
async fn a_backup_that_has_lost_a_part_or_its_parent_is_not_published() {
    let rig = Rig::new().await;
    let mut writer = rig.begin_with(1).await;
    rig.repository.delete(&writer.manifest.keyspaces[0].parts[0].path).await.unwrap();
    assert_eq!(writer.publish(rig.now()).await.unwrap_err().code(), "damaged");

    let parent = rig.back_up(2).await;
    let mut writer = rig.begin_with(3).await;
    rig.repository.delete(&manifest_path(&parent.id)).await.unwrap();
    assert_eq!(writer.publish(rig.now()).await.unwrap_err().code(), "damaged");
}

#[tokio::test]
async fn a_new_keyspace_of_the_same_name_inherits_nothing_and_another_cluster_needs_a_full_backup()
{
    let mut rig = Rig::new().await;
    rig.back_up(1).await;
    rig.keyspace += 1;
    rig.back_up(2).await;
    assert_eq!(rig.restored(None).await.unwrap(), flags(&[2]));
    assert_eq!(rig.plan("there", false).await.unwrap_err().code(), "backup");
    assert_eq!(rig.plan("there", true).await.unwrap().parent, None);
}

#[tokio::test]
async fn a_key_that_was_left_out_is_reported_and_the_next_backup_looks_for_it() {
    let rig = Rig::new().await;
    let mut writer = rig.begin(1).await;
    writer
        .add(
            0,
            PartitionProgress { left_out: vec!["large".into()], ..progress(RunKind::Whole, "") },
        )
        .await
        .unwrap();
    writer.add(0, progress(RunKind::Continued, &flags(&[1]))).await.unwrap();
    writer.publish(rig.now()).await.unwrap();

    assert_eq!(rig.verified().await, ["lacks keys"]);
    assert_eq!(rig.chain(None).await.unwrap().left_out(), ["app/large"]);
    assert_eq!(rig.plan("here", false).await.unwrap().keyspaces[0].positions.of(0), "");
}

#[tokio::test]
async fn pruning_deletes_whole_chains_and_spares_a_running_backup() {
    let mut rig = Rig::new().await;
    // Each chain has two backups.
    for (key, day) in (1..).zip([0, 4, 7, 11, 14, 18]) {
        rig.day = day;
        rig.back_up(key).await;
    }
    for foreign in ["parts/000006/app.0123456789abcdef.ndjson.zst", "parts/000001/README"] {
        rig.repository.put(foreign, Vec::new()).await.unwrap();
    }
    let mut running = rig.begin_with(7).await;

    assert_eq!(rig.prune(3, None).await, [0; 0]);
    assert_eq!(rig.prune(1, Some(8)).await, [1, 2]);
    assert_eq!(rig.verified().await, ["complete"; 4]);
    assert_eq!(rig.prune(1, None).await, [3, 4]);
    running.publish(rig.now()).await.unwrap();
    assert_eq!(rig.restored(None).await.unwrap(), flags(&[5, 6, 7]));
    assert_eq!(
        rig.repository.list(PARTS).await.unwrap().len(),
        4,
        "three parts and the user's file"
    );
}

#[tokio::test]
async fn kept_days_end_with_the_latest_backup_or_now_whichever_is_earlier() {
    let mut rig = Rig::new().await;
    for day in [0, 10, 20, 30] {
        rig.day = day;
        rig.back_up(1).await;
    }
    rig.day = 20;
    assert_eq!(rig.prune(1, Some(14)).await, [1]);
    rig.day = 400;
    assert_eq!(rig.prune(1, Some(14)).await, [2]);
}

#[tokio::test]
async fn backups_of_another_cluster_are_pruned_only_on_request() {
    let mut rig = Rig::new().await;
    for cluster in ["there", "here", "here", "there", "here"] {
        rig.cluster = cluster;
        rig.day += 7;
        rig.back_up(1).await;
    }
    assert_eq!(rig.prune(2, None).await, [2]);
    assert_eq!(rig.verified().await, ["complete"; 4]);
    assert_eq!(
        rig.prune_by(Retention {
            keep_full: 1,
            keep_days: None,
            other_clusters: true,
            thinning: None
        })
        .await,
        [1, 3, 4]
    );
    assert_eq!(rig.repository.list(PARTS).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_broken_full_backup_does_not_replace_an_intact_one() {
    let mut rig = Rig::new().await;
    rig.back_up(1).await;
    rig.day = 7;
    rig.repository.put(&manifest_path(&rig.back_up(2).await.id), Vec::new()).await.unwrap();
    assert_eq!(
        (rig.prune(1, None).await.len(), rig.repository.list(PARTS).await.unwrap().len()),
        (0, 2)
    );
    assert_eq!(rig.plan("there", false).await.unwrap_err().code(), "backup");

    let part = rig.back_up(3).await.keyspaces[0].parts.remove(0);
    rig.repository.put(&part.path, vec![0; part.stored_bytes as usize]).await.unwrap();
    assert!(rig.prune(1, None).await.is_empty());
    rig.day = 14;
    rig.back_up(4).await;
    assert_eq!(rig.prune(1, None).await, [1, 2, 3]);
}

#[tokio::test]
async fn a_second_writer_is_refused_and_one_whose_lock_was_stale_publishes_nothing() {
    let rig = Rig::new().await;
    assert!(RepositoryLock::take(&rig.repository, Duration::MAX).await.is_err());
    let mut paused = rig.begin_with(1).await;
    let second = RepositoryLock::take(&rig.repository, Duration::ZERO).await.unwrap();
    assert_eq!(paused.publish(rig.now()).await.unwrap_err().code(), "backup");
    second.release(&rig.repository).await;
    assert!(RepositoryLock::take(&rig.repository, Duration::MAX).await.is_ok());
}

#[tokio::test]
async fn the_lock_of_a_directory_is_that_of_a_file_and_ends_with_its_deletion() {
    let directory = tempfile::tempdir().unwrap();
    let location = Location { repository: directory.path().display().to_string() };
    let rig = Rig::of(location.init().await.unwrap()).await;
    // Other machines see no lock of a directory on NFS, but this one.
    let path = directory.path().join("shoal.lock");
    assert!(std::fs::File::open(&path).unwrap().try_lock().is_err());

    let mut writer = rig.begin_with(1).await;
    std::fs::remove_file(&path).unwrap();
    let _second = RepositoryLock::take(&rig.repository, STALE_AFTER).await.unwrap();
    assert_eq!(writer.publish(rig.now()).await.unwrap_err().code(), "backup");
}

#[tokio::test]
async fn a_short_backup_stores_no_checkpoint() {
    let rig = Rig::new().await;
    let mut writer = rig.begin(1 << 20).await;
    writer.add(0, progress(RunKind::Changes, &flags(&[1]))).await.unwrap();
    writer.store_parts().await.unwrap();
    assert_eq!(rig.repository.unfinished(None).await.unwrap(), None);
}

#[tokio::test]
async fn a_quiet_keyspace_adds_no_partitions_and_no_positions_to_a_manifest() {
    let mut manifest = Rig::new().await.plan("here", false).await.unwrap();
    let quiet = manifest.keyspaces.remove(0);
    for id in 0..100 {
        let mut saved = quiet.clone();
        saved.id = id.to_string();
        saved.positions.set(7, if id == 50 { "own" } else { "common" }.into());
        manifest.keyspaces.push(saved);
    }

    let stored = manifest.encode().unwrap();
    assert!(zstd::decode_all(&stored[..]).unwrap().len() < 100 * 500);
    let decoded = Manifest::decode(&stored).unwrap().keyspaces;
    assert_eq!(decoded, manifest.keyspaces);
    assert_eq!(decoded[0].positions.identity(), decoded[99].positions.identity());
}

#[tokio::test]
async fn a_repository_of_version_2_goes_on_from_its_positions_and_keeps_its_manifests() {
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/0.3.0/backup");
    let old = Location { repository: fixture.into() }.open().await.unwrap();
    let rig = Rig::new().await;
    for folder in ["backups", PARTS] {
        for file in old.list(folder).await.unwrap() {
            let bytes = old.get(file.location.as_ref()).await.unwrap().unwrap();
            rig.repository.put(file.location.as_ref(), bytes.into()).await.unwrap();
        }
    }
    let parent = rig.repository.latest_manifest().await.unwrap().unwrap();
    let info = |saved: &manifest::SavedKeyspace| KeyspaceInfo {
        id: KeyspaceId(u64::from_str_radix(&saved.id, 16).unwrap()),
        name: saved.name.clone(),
        spec: saved.settings.spec,
        area: None,
        is_renamed: false,
    };
    let keyspaces: Vec<_> = parent.keyspaces.iter().map(info).collect();
    let before = rig.restored(None).await.unwrap();

    let state = RepositoryState::read(&rig.repository).await.unwrap();
    let schedule = FullSchedule { full: false, full_every: 7 };
    let now = WallTime(parent.ended_at);
    let next = schedule.plan(&state, parent.cluster.clone(), &keyspaces, now).await.unwrap();
    assert!(
        !position::PartitionPosition::parse(next.keyspaces[0].positions.of(0)).followed.is_empty()
    );
    let mut writer = BackupWriter::begin(&rig.repository, &rig.lock, next, 1, WriterRole::Next);
    writer.publish(now).await.unwrap();
    rig.merge(3).await.unwrap();

    assert_eq!(rig.repository.latest_manifest().await.unwrap().unwrap().parent.unwrap().number, 1);
    assert_eq!(rig.restored(None).await.unwrap(), before);
    assert!(rig.repository.manifest(&parent.id).await.unwrap().has_earlier_format());
}
