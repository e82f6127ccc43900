//! The metrics and trace events of a member of a group of shards.

use super::catalog::{self, MetricLabels};
use super::event::{Name, ShardEvent};

#[allow(clippy::cast_precision_loss, reason = "all are below 2^20")]
pub(super) fn count(labels: MetricLabels<'_>, what: &ShardEvent) {
    let add = |metric: catalog::Metric, number: usize| metric.counter(labels, None).increment(number as u64);
    match what {
        ShardEvent::Gauges(gauges) => {
            // Each time, since a recorder may have been installed meanwhile.
            catalog::register_group(labels);
            for (metric, value) in [
                (catalog::SHARDS, gauges.shards),
                (catalog::SHARDS_OWNED, gauges.owned),
                (catalog::SHARDS_UNOWNED, gauges.unowned),
                (catalog::SHARDS_IMBALANCE, gauges.imbalance),
                (catalog::SHARDS_FAILING, gauges.failing),
                (catalog::SHARD_MEMBERS, gauges.members),
                (catalog::SHARD_MAP_BYTES, gauges.map_bytes),
            ] {
                metric.gauge(labels, None).set(value as f64);
            }
        }
        ShardEvent::Started { number } => add(catalog::SHARD_STARTS, *number),
        ShardEvent::Failed { number, .. } => add(catalog::SHARD_FAILURES, *number),
        ShardEvent::Evicted { number } => add(catalog::SHARD_EVICTIONS, *number),
        ShardEvent::StoreFailed { .. } => add(catalog::SHARD_MAP_ERRORS, 1),
        ShardEvent::Joined { .. } | ShardEvent::Left { .. } | ShardEvent::Dropped { .. } | ShardEvent::Recovered => {}
    }
}

pub(super) fn trace(name: &Name, what: &ShardEvent) {
    match what {
        ShardEvent::Gauges(_) => {}
        ShardEvent::Joined { key } => tracing::info!(%name, %key, "joining the group of shards"),
        ShardEvent::Left { reason } => tracing::info!(%name, %reason, "left the group of shards"),
        ShardEvent::Started { number } => tracing::debug!(%name, number, "shards started"),
        ShardEvent::Evicted { number } => tracing::info!(%name, number, "evicted members whose leases had ended"),
        ShardEvent::Failed { why, first: true, .. } => tracing::warn!(%name, %why, "the work of a shard failed"),
        ShardEvent::Failed { why, first: false, .. } => tracing::debug!(%name, %why, "the work of a shard failed"),
        ShardEvent::Dropped { number } => {
            tracing::warn!(%name, number, "shards did not stop in time: return and drop each handle when cancelled");
        }
        ShardEvent::StoreFailed { kind, why, first: true } => {
            tracing::warn!(%name, kind = kind.as_str(), %why, "the records of the shards fail; retrying");
        }
        ShardEvent::StoreFailed { kind, why, first: false } => {
            tracing::debug!(%name, kind = kind.as_str(), %why, "the records of the shards still fail");
        }
        ShardEvent::Recovered => tracing::info!(%name, "the records of the shards work again"),
    }
}
