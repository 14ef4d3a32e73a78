//! Compares rows, scans, trees and feeds with the model of a history.

use super::*;

impl World {
    pub(super) fn check(&mut self) {
        self.check_rows();
        for (key, object) in &self.model {
            let StoreDone::Loaded { rows, .. } = self.reader().load(vec![key.clone()]).unwrap()
            else {
                panic!("a load returns rows");
            };
            match rows[0].row.as_ref().unwrap() {
                RowRead::Found(stored) => assert_eq!(stored.object, object.encode()),
                RowRead::Damaged { .. } => assert!(self.damaged.contains(key)),
                RowRead::Unknown => assert!(!self.spoiled.is_empty()),
                RowRead::Absent => panic!("{key:?} is gone"),
            }
        }
        let report = self.verified();
        assert!(report.lost_entries.is_empty(), "{report:?}");
        // A damaged range hides the bounds of its neighbors, also in another partition.
        assert!(report.ranges_wrong.is_empty() || !self.spoiled.is_empty(), "{report:?}");
        assert!(report.counts_wrong.is_empty() || !self.spoiled.is_empty(), "{report:?}");
        assert!(
            report.uncounted.is_empty() || !self.damaged.is_empty() || self.is_recounting(),
            "{report:?}"
        );
        assert_eq!(BTreeSet::from_iter(report.damaged_rows), self.damaged);
        if self.spoiled.is_empty() {
            assert_eq!(report.feed_missing, 0);
        }
    }

    /// Compares trees and feed with the table of rows.
    pub(super) fn check_rows(&self) {
        let mut listed = BTreeMap::new();
        let mut unlisted = BTreeSet::new();
        for (key, value) in self.pairs(ROWS) {
            let key = RowKey::decode(&key).unwrap();
            let Some((row, bytes)) = self.reader().objects.read(&key, &value).unwrap() else {
                unlisted.insert(key);
                continue;
            };
            if row.partial {
                unlisted.insert(key);
            } else {
                listed.insert((key.partition(), row.lsn), (key, Bytes::copy_from_slice(&bytes)));
            }
        }

        for partition in self.partitions() {
            self.check_feed(partition, &listed, &unlisted);
        }
        self.check_pieces();
        self.check_scan(false);
        self.check_scan(true);
    }

    /// Checks that `replay_from` rises only when all of `work` is in the rows.
    pub(super) fn check_replay_from(&self, work: &Flush) {
        if Some(self.writer.reader().at().replay_from) < work.replay_from {
            return;
        }
        let rows: BTreeMap<_, _> = self.pairs(ROWS).into_iter().collect();
        for (key, entry) in work.rows.iter() {
            let row = Row::decode(key.as_bytes(), &rows[key.as_bytes()]).unwrap();
            assert!(row.lsn >= entry.lsn, "{key:?} is not flushed");
        }
    }

    /// Checks that no piece has outlived its row.
    fn check_pieces(&self) {
        let rows = self.pairs(ROWS).into_iter();
        let needed: Option<usize> =
            rows.map(|(key, value)| Some(Row::decode(&key, &value)?.packed.pieces_bytes)).sum();
        let stored: usize = self
            .reader()
            .objects
            .pieces
            .iter()
            .unwrap()
            .map(|pair| pair.unwrap().1.value().len())
            .sum();
        assert!(
            needed.is_none_or(|needed| needed == stored),
            "{stored} bytes of pieces for {needed:?}"
        );
    }

    /// Compares the pages of a scan with the table of rows.
    pub(super) fn check_scan(&self, reverse: bool) {
        let range = RowRange {
            keyspace: LWW,
            from: Unbounded,
            to: Unbounded,
            key_prefix: Bytes::new(),
            subtree: None,
        };
        let mut request =
            ScanRequest { id: ScanId(1), range, reverse, rows_max: 3, bytes_max: 400 };
        let mut found = Vec::new();

        loop {
            let page = self.reader().scan(&request).unwrap();
            assert!(page.finished || !page.rows.is_empty());
            if let Some(last) = page.rows.last() {
                let last = Excluded(Bytes::copy_from_slice(last.key.as_bytes()));
                *(if reverse { &mut request.range.to } else { &mut request.range.from }) = last;
            }
            found.extend(page.rows.into_iter().map(|row| (row.key, row.object, row.damaged)));
            if page.finished {
                break;
            }
        }
        if reverse {
            found.reverse();
        }

        let rows = self.pairs(ROWS).into_iter().map(|(key, value)| {
            let key = RowKey::decode(&key).unwrap();
            let read = self.reader().objects.read(&key, &value).unwrap();
            let object = read.as_ref().map(|(row, bytes)| (Bytes::copy_from_slice(bytes), row.lsn));
            (key, object, read.is_none_or(|(row, _)| row.partial))
        });
        assert_eq!(found, rows.collect::<Vec<_>>());
    }

    pub(super) fn check_feed(
        &self,
        partition: Partition,
        listed: &BTreeMap<(Partition, Lsn), (RowKey, Bytes)>,
        unlisted: &BTreeSet<RowKey>,
    ) {
        let mut after = Lsn(0);
        let mut floor = Lsn(0);
        let mut found = Vec::new();
        loop {
            let page = self.reader().feed(&feed_request(partition, after, 2, 300)).unwrap();
            assert!(page.damaged.iter().all(|key| unlisted.contains(key)));
            assert!(page.rows.iter().all(|row| after < row.lsn && row.lsn <= page.through));
            assert!(page.finished || after < page.through);
            found.extend(page.rows.into_iter().filter(|row| row.lsn > page.floor));
            after = page.through;
            floor = floor.max(page.floor);
            if page.finished {
                break;
            }
        }

        let expected: Vec<_> =
            listed.range((partition, Lsn(0))..=(partition, Lsn(u64::MAX))).collect();
        let expected =
            expected.into_iter().filter(|((_, lsn), _)| *lsn > floor || floor == Lsn(u64::MAX));
        let expected: Vec<_> =
            expected.map(|((_, lsn), (key, object))| (lsn, key, object)).collect();
        let found: Vec<_> = found.iter().map(|row| (&row.lsn, &row.key, &row.object)).collect();
        if floor == Lsn(u64::MAX) {
            assert!(found.iter().all(|row| expected.contains(row)));
        } else {
            assert_eq!(found, expected);
        }
    }
}
