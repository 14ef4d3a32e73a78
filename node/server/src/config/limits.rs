//! The limits of a node and their settings.
//!
//! Shape: `ServerLimits` contains the limits in use. `LimitSettings` is one layer of settings (the
//! table `[limits]` of a file, environment variables, or flags). Each limit has the same name
//! everywhere: `limits.requests_max`, `SHOAL_REQUESTS_MAX`, `--requests-max`.
//! Units: part of the names; bytes, milliseconds or counts.
//! Source: docs/design/data-model.md#limits, docs/design/admission.md.
//! Invariant: a limit is at least 1, and small enough that what it allows fits into a frame and the
//! codec.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_core::node::NodeLimits;
use shoal_protocol::frame::{CLIENT_FRAME_BYTES_MAX, PEER_FRAME_BYTES_MAX};
use shoal_protocol::object::DEPTH_MAX;

use super::ConfigError;
use crate::os::memory;

/// All limits of a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerLimits {
    /// Limits of each connection.
    pub link: LinkLimits,
    /// Limits of all connections together.
    pub load: LoadLimits,
    /// Limits that the `Node` and its modules enforce.
    pub node: NodeLimits,
    /// Limits of its files.
    pub disk: DiskLimits,
}

/// Limits of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkLimits {
    /// Maximum open requests. Further ones fail with `overloaded`.
    pub in_flight_count_max: usize,
    /// Maximum bytes of the open requests of a client.
    pub in_flight_bytes_max: usize,
    /// Maximum bytes that wait for a slow reader. Beyond that, its connection ends.
    pub outbox_bytes_max: usize,
    /// How long a client or node can read nothing of what waits for it, or a client can stop in the
    /// middle of a body, in ms, before its connection ends.
    pub stalled_ms_max: usize,
}

impl LinkLimits {
    pub(crate) const fn stall_max(&self) -> Duration {
        Duration::from_millis(self.stalled_ms_max as u64)
    }
}

impl ServerLimits {
    /// Returns the defaults for a process that can use `memory_bytes`, with its data on a
    /// filesystem of `disk_bytes`. `None` stands for an unknown size. Objects and pages together
    /// take 5/16 of a small memory and 3/32 of a large one. The rest is for the kernel's page
    /// cache, and for other nodes on the same machine (docs/operations/tuning.md#memory).
    #[must_use]
    pub fn for_machine(memory_bytes: Option<u64>, disk_bytes: Option<u64>) -> Self {
        let mut limits = memory_bytes.map_or_else(Self::default, Self::for_memory);

        // The WAL may be as large as the memory for objects. It takes at most 1/16 of the disk,
        // unless that is less than four of its files.
        let fitting =
            disk_bytes.and_then(|bytes| usize::try_from(bytes / 16).ok()).unwrap_or(usize::MAX);
        let storage = &mut limits.node.storage;
        storage.wal_bytes = storage
            .wal_bytes
            .max(storage.bytes)
            .min(fitting.max(4 * limits.disk.wal_segment_bytes));

        // A compaction copies a collection, which must therefore stay below half of the disk.
        let quarter =
            disk_bytes.and_then(|bytes| usize::try_from(bytes / 4).ok()).unwrap_or(usize::MAX);
        limits.node.collection_warning_bytes =
            quarter.clamp(1, limits.node.collection_warning_bytes);
        limits
    }

    /// Returns the defaults for each of `nodes_count` nodes that share the memory of this machine.
    #[must_use]
    pub fn for_shared_machine(nodes_count: usize) -> Self {
        Self::for_machine(
            memory::available_bytes().map(|bytes| bytes / nodes_count.max(1) as u64),
            None,
        )
    }

    fn for_memory(bytes: u64) -> Self {
        // Returns 1/`of` of the memory, but at most `most`, and at least 1 MiB.
        let part = |most: usize, of: u64| {
            most.min(usize::try_from(bytes / of).unwrap_or(usize::MAX)).max(1 << 20)
        };
        let mut limits = Self::default();
        limits.node.storage.bytes =
            part(limits.node.storage.bytes, 4).max(part(GROWN_BYTES_MAX, 16));
        limits.node.client_bytes_max = part(limits.node.client_bytes_max, 8);
        limits.load.replica_request_bytes_max = part(limits.load.replica_request_bytes_max, 8);
        let connections = usize::try_from(bytes / MEMORY_PER_CONNECTION).unwrap_or(usize::MAX);
        limits.load.connections_max = connections.clamp(64, limits.load.connections_max);
        limits.disk.page_cache_bytes =
            part(limits.disk.page_cache_bytes, 16).max(part(GROWN_BYTES_MAX, 32));
        limits
    }
}

impl Default for LinkLimits {
    /// Guesses. A client that sends without waiting has a few hundred open requests, and the
    /// largest responses (64 MiB between nodes) must fit. A reader that takes nothing for half a
    /// minute has stopped. Larger limits let one connection take more memory; smaller ones refuse
    /// or disconnect busy clients.
    fn default() -> Self {
        Self {
            in_flight_count_max: 4_096,
            in_flight_bytes_max: 32 << 20,
            outbox_bytes_max: 64 << 20,
            stalled_ms_max: 30_000,
        }
    }
}

/// Limits of all connections together. The budget for clients is in `NodeLimits`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadLimits {
    /// Maximum bytes of other nodes' open requests. Further ones are refused as overloaded.
    pub replica_request_bytes_max: usize,
    /// Maximum connections of clients of each kind: QUIC, HTTP and WebSockets.
    pub connections_max: usize,
}

impl Default for LoadLimits {
    /// Guesses. The bytes equal those for clients, so that a node with many clients still responds
    /// to requests that other nodes coordinate. Larger limits need more memory and file descriptors
    /// at a peak; smaller ones refuse work sooner.
    fn default() -> Self {
        Self { replica_request_bytes_max: 256 << 20, connections_max: 10_000 }
    }
}

/// Limits of a node's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskLimits {
    /// Memory for pages of the rows files.
    pub page_cache_bytes: usize,
    /// Length of one WAL file. It is rounded up to whole blocks.
    pub wal_segment_bytes: usize,
    /// Free disk space below which clients' writes fail with `disk_full`. An eighth of it is
    /// occupied by the ballast file.
    pub reserve_bytes: usize,
    /// Space beyond which a rows file is split. Each commit writes a map of all pages of its file.
    pub rows_file_bytes_max: usize,
}

impl Default for DiskLimits {
    /// Guesses. A WAL file contains some hundred thousand small writes, and the reserve is enough
    /// to finish a flush and a repair. A larger cache saves reads and costs memory. Larger WAL
    /// files are created less often, and freed later. A larger reserve leaves less of the disk for
    /// data.
    fn default() -> Self {
        Self {
            page_cache_bytes: 64 << 20,
            wal_segment_bytes: 32 << 20,
            reserve_bytes: 256 << 20,
            rows_file_bytes_max: (1usize << 30).saturating_mul(32),
        }
    }
}

/// Declares the settings for limits. Each has a name, the field of `ServerLimits` that it sets, a
/// unit and a largest value.
macro_rules! limits {
    ($($(#[doc = $doc:literal])+ $name:ident: $($field:ident).+, $unit:literal, $max:expr;)+) => {
        /// One layer of limits. A lower layer provides those that this one does not set.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
        #[command(next_help_heading = "Limits (`shoal config show` prints them)")]
        #[serde(default, deny_unknown_fields)]
        pub struct LimitSettings {
            $(
                $(#[doc = $doc])+
                #[arg(long, value_name = $unit)]
                pub $name: Option<usize>,
            )+
        }

        impl LimitSettings {
            /// Returns `limits` with the values that these settings contain.
            pub(crate) fn resolve(self, mut limits: ServerLimits) -> ServerLimits {
                $(limits.$($field).+ = self.$name.unwrap_or(limits.$($field).+);)+
                limits
            }

            /// Returns the settings that result in `limits`.
            #[must_use]
            pub(crate) fn of(limits: &ServerLimits) -> Self {
                Self { $($name: Some(limits.$($field).+),)+ }
            }
        }

        impl ServerLimits {
            /// Checks that every limit has an allowed value.
            pub(crate) fn check(&self) -> Result<(), ConfigError> {
                $(
                    if !(1..=$max).contains(&self.$($field).+) {
                        return Err(ConfigError::BadLimit { setting: stringify!($name), max: $max });
                    }
                )+
                Ok(())
            }
        }
    };
}

limits! {
    /// Maximum open requests of clients. Items of a batch count one by one; further requests fail
    /// with `overloaded`.
    requests_max: node.requests_max, "COUNT", usize::MAX;
    /// Memory for clients: their requests, and responses until they are read. One client can use
    /// all of it while no other needs any. Beyond it, scans wait and other requests fail with
    /// `overloaded`.
    client_bytes_max: node.client_bytes_max, "BYTES", usize::MAX / 2;
    /// Maximum requests of other nodes that wait for this node's replica.
    replica_requests_max: node.replica_requests_max, "COUNT", usize::MAX;
    /// Maximum bytes of other nodes' open requests.
    replica_request_bytes_max: load.replica_request_bytes_max, "BYTES", usize::MAX;
    /// Maximum connections of clients of each kind: QUIC, HTTP and WebSockets. Beyond that, the
    /// client with the most connections loses one.
    connections_max: load.connections_max, "COUNT", usize::MAX;
    /// Maximum open requests of one client connection; a node gets four times as many. Further ones
    /// fail with `overloaded`.
    link_requests_max: link.in_flight_count_max, "COUNT", usize::MAX;
    /// Maximum bytes of the open requests of one client connection. Further ones fail with
    /// `overloaded`.
    link_request_bytes_max: link.in_flight_bytes_max, "BYTES", usize::MAX;
    /// Maximum bytes that wait for one slow reader. Beyond that, its connection ends.
    link_outbox_bytes_max: link.outbox_bytes_max, "BYTES", usize::MAX;
    /// How long a client or node can read nothing of what waits for it, or a client can stop in the
    /// middle of a body, before its connection ends.
    link_stalled_ms_max: link.stalled_ms_max, "MS", DAY_MS;
    /// Memory for objects: those that are not in the rows file yet, and the cache.
    memory_bytes_max: node.storage.bytes, "BYTES", usize::MAX;
    /// Largest size of the write-ahead log. From 50 % of it on, its objects are moved to the rows
    /// file; beyond that, writes get backpressure.
    wal_bytes_max: node.storage.wal_bytes, "BYTES", usize::MAX;
    /// Maximum bytes of hints for one unreachable node. Beyond that, this node accepts no more
    /// hints for it.
    hint_bytes_per_node_max: node.handoff.hint_bytes_per_target_max, "BYTES", usize::MAX;
    /// Maximum bytes of hints for all unreachable nodes.
    hint_bytes_max: node.handoff.hint_bytes_max, "BYTES", usize::MAX;
    /// Bytes per second delivered to nodes that had missed them.
    hinted_handoff_bytes_per_s: node.handoff.bytes_per_s, "BYTES", usize::MAX;
    /// Size of one write-ahead log file.
    wal_segment_bytes: disk.wal_segment_bytes, "BYTES", 1 << 40;
    /// Memory for pages of the rows files.
    page_cache_bytes_max: disk.page_cache_bytes, "BYTES", usize::MAX;
    /// Free disk space below which clients' writes fail with `disk_full`.
    disk_reserve_bytes: disk.reserve_bytes, "BYTES", usize::MAX;
    /// Size of a collection from which `shoal status` warns of it. By default 25 % of the
    /// disk, at most 32 GiB.
    collection_warning_bytes: node.collection_warning_bytes, "BYTES", usize::MAX;
    /// Time from which a request gets into the slow log.
    slow_request_ms: node.slow_request_ms, "MS", DAY_MS;
    /// Size beyond which a rows file is split between its partitions.
    rows_file_bytes_max: disk.rows_file_bytes_max, "BYTES", usize::MAX;
    /// Largest size of a value, set element or field name.
    value_bytes_max: node.objects.value_bytes_max, "BYTES", CLIENT_FRAME_BYTES_MAX as usize / 2;
    /// Maximum siblings of a register.
    siblings_max: node.objects.siblings_max, "COUNT", usize::MAX;
    /// Maximum levels of maps inside maps.
    map_depth_max: node.objects.map_depth_max, "COUNT", DEPTH_MAX;
    /// Largest size of an object.
    object_bytes_max: node.objects.object_bytes_max, "BYTES", PEER_FRAME_BYTES_MAX as usize / 2;
    /// Maximum sessions that can write to an object.
    session_actors_max: node.objects.session_actors_max, "COUNT", usize::MAX;
    /// Sessions of an object from which further clients write without a session, at least once.
    crowd_sessions_max: node.objects.crowd_sessions_max, "COUNT", usize::MAX;
    /// Time in which anti-entropy compares each partition once with every other node that holds it.
    anti_entropy_period_ms: node.repair.anti_entropy_period_ms, "MS", 7 * DAY_MS;
    /// Time in which every row is verified once.
    scrub_period_s: node.repair.scrub_period_s, "S", 1 << 30;
    /// Bytes per second for anti-entropy and transfers. `shoal repair rate` overrides it.
    repair_bytes_per_s: node.repair.bytes_per_s, "BYTES", 1 << 40;
    /// Objects per second for anti-entropy and transfers. `shoal repair rate` overrides it.
    repair_objects_per_s: node.repair.objects_per_s, "COUNT", 1 << 40;
    /// Length of a day for the removal of tombstones, and for sessions. Only tests should make it
    /// shorter.
    day_ms: node.tombstone_gc.day_ms, "MS", 365 * DAY_MS;
    /// Maximum gaps in an object's context, which are earlier operations that have not arrived yet.
    gaps_max: node.objects.gaps_max, "COUNT", usize::MAX;
}

/// Largest default of the memory for objects, of that for pages, and of the WAL. It allows
/// memtables of 1 GiB, and bounds the replay at a start.
const GROWN_BYTES_MAX: usize = 2 << 30;
/// Memory of the machine for each connection that is allowed, in bytes. The limit holds for each of
/// three kinds, and the buffers of a WebSocket alone can take a quarter of this. Admission control
/// does not count these buffers.
const MEMORY_PER_CONNECTION: u64 = 2 << 20;
/// A day in ms: the largest `link_stalled_ms_max`, and a seventh of the largest
/// `anti_entropy_period_ms`.
const DAY_MS: usize = 24 * 60 * 60 * 1_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    #[test]
    fn a_layer_hides_what_lies_below_and_the_rest_is_the_default() {
        let upper = LimitSettings { requests_max: Some(1), ..LimitSettings::default() };
        let lower = LimitSettings {
            requests_max: Some(2),
            siblings_max: Some(3),
            ..LimitSettings::default()
        };
        let layers = [lower, upper].map(|limits| Settings { limits, ..Settings::default() });
        let limits = Settings::merge(layers).unwrap().limits.resolve(ServerLimits::default());
        let mut expected = ServerLimits::default();
        expected.node.requests_max = 1;
        expected.node.objects.siblings_max = 3;
        assert_eq!(limits, expected);
        assert_eq!(LimitSettings::of(&limits).resolve(ServerLimits::default()), limits);
    }

    #[test]
    fn objects_pages_and_wal_grow_with_the_machine_up_to_a_bound() {
        let mib = |memory_mib: u64, disk_gib: u64| {
            let limits = ServerLimits::for_machine(Some(memory_mib << 20), Some(disk_gib << 30));
            [limits.node.storage.bytes, limits.disk.page_cache_bytes, limits.node.storage.wal_bytes]
                .map(|b| b >> 20)
        };
        assert_eq!(
            [mib(512, 100), mib(1 << 10, 100), mib(8 << 10, 100)],
            [[128, 32, 512], [256, 64, 512], [512, 256, 512]]
        );
        assert_eq!([mib(32 << 10, 100), mib(1 << 20, 100)], [[2_048, 1_024, 2_048], [2_048; 3]]);
        assert_eq!([mib(32 << 10, 10)[2], mib(32 << 10, 1)[2]], [640, 128]);
        assert_eq!(ServerLimits::for_machine(None, None), ServerLimits::default());
    }

    #[test]
    fn a_small_machine_gives_each_part_less() {
        let small = ServerLimits::for_memory(256 << 20);
        let parts =
            [small.node.storage.bytes, small.node.client_bytes_max, small.disk.page_cache_bytes];
        assert_eq!(parts, [64 << 20, 32 << 20, 16 << 20]);
        assert!(small.load.connections_max < 500);
        assert!(ServerLimits::for_memory(0).check().is_ok());
    }

    #[test]
    fn the_defaults_are_within_bounds_and_nothing_may_be_zero_or_beyond_the_codec() {
        assert!(ServerLimits::default().check().is_ok());
        for (name, value, is_good) in [
            ("requests_max", 0, false),
            ("map_depth_max", DEPTH_MAX, true),
            ("map_depth_max", DEPTH_MAX + 1, false),
        ] {
            let variable = (format!("SHOAL_{}", name.to_uppercase()), value.to_string());
            let settings = Settings::from_env([variable]).unwrap().limits;
            let checked = settings.resolve(ServerLimits::default()).check();
            assert_eq!(checked.is_ok(), is_good, "{name} = {value}: {checked:?}");
        }
    }

    #[test]
    fn a_small_disk_warns_of_smaller_collections() {
        let warning_gib =
            |disk| ServerLimits::for_machine(None, disk).node.collection_warning_bytes >> 30;
        assert_eq!([Some(40 << 30), Some(4 << 40), None].map(warning_gib), [10, 32, 32]);
    }
}
