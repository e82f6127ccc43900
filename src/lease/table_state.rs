//! Whether the table is suitable for locks, as far as this client knows.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use tokio::sync::Notify;

use crate::error::{Error, ErrorKind};
use crate::protocol::{Moment, Table};
use crate::store::Store;
use crate::telemetry::Telemetry;

/// What this client knows about the table.
#[derive(Debug, Default)]
pub(crate) struct TableState {
    /// Whether the user accepts a global table with multi-Region eventual consistency.
    pub(crate) allow_mrec: bool,
    /// Whether the last check with a result has found the table compatible.
    checked: AtomicBool,
    /// Whether claims must wait for a check of the table.
    pending: AtomicBool,
    /// When the first claim began to wait for that check.
    pub(super) wanted_since: OnceLock<Moment>,
    /// Held during the check for a claim, so that many claims need one request.
    pub(super) checking: tokio::sync::Mutex<()>,
    /// Notified when the check for a claim has a result, so that periodic checks resume after a denial.
    pub(super) permitted: Notify,
    /// Why the table is incompatible, if the last check with a result has found that.
    incompatible: Mutex<Option<Error>>,
    /// The attribute by which DynamoDB expires items.
    ttl: Mutex<Option<String>>,
    /// Set once the first request for that attribute has ended, with or without success.
    asked_for_ttl: tokio::sync::OnceCell<()>,
    /// Why the latest request for that attribute has failed.
    ttl_failure: Mutex<Option<ErrorKind>>,
    /// Notified whenever the store responds to a request.
    pub(crate) store_responded: Arc<Notify>,
}

/// The result of one check of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TableCheck {
    Compatible,
    Incompatible,
    Denied,
    /// The check has failed for any other reason, and shows nothing about the table.
    NoResponse,
}

impl TableState {
    pub(crate) fn new(allow_mrec: bool) -> Self {
        Self { allow_mrec, pending: AtomicBool::new(!allow_mrec), ..Self::default() }
    }

    /// Whether claims wait for a check.
    pub(super) fn is_pending(&self) -> bool {
        self.pending.load(Ordering::Acquire)
    }

    pub(super) fn end_pending(&self) {
        self.pending.store(false, Ordering::Release);
    }

    /// Whether `DescribeTable` has confirmed that the table is suitable.
    pub(crate) fn was_checked(&self) -> bool {
        self.checked.load(Ordering::Acquire)
    }

    /// Why nothing may be claimed in this table, if so.
    pub(crate) fn obstacle(&self) -> Option<Error> {
        self.incompatible.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether a record in this table may be claimed. `has_attributes` says whether the record has additional
    /// attributes. The table may expire items by one of those, so the claim must then know the table's TTL attribute.
    pub(super) fn verdict(&self, has_attributes: bool) -> Table<Error> {
        if self.is_pending() || (has_attributes && self.lacks_expiry()) {
            return Table::Unchecked;
        }
        self.obstacle().map_or(Table::Usable, Table::Unusable)
    }

    /// Whether [`learn_expiry`](Self::learn_expiry) has a request to send or to wait for.
    pub(crate) fn lacks_expiry(&self) -> bool {
        self.was_checked() && !self.asked_for_ttl.initialized()
    }

    /// Asks once for the attribute by which the table expires items.
    ///
    /// AWS throttles that request early, and only additional attributes depend on it. So a start does not wait for it.
    pub(crate) async fn learn_expiry(&self, store: &Store, telemetry: &Telemetry) {
        if self.lacks_expiry() {
            self.asked_for_ttl.get_or_init(|| self.ask_for_expiry(store, telemetry)).await;
        }
    }

    /// Why the attribute is still unknown, after [`learn_expiry`](Self::learn_expiry) has asked for it.
    pub(super) fn expiry_failure(&self) -> Option<ErrorKind> {
        *self.ttl_failure.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Requests the attribute by which the table expires items. Claims wait for this request only if
    /// [`learn_expiry`](Self::learn_expiry) sends it.
    pub(super) async fn ask_for_expiry(&self, store: &Store, telemetry: &Telemetry) {
        let outcome = store.with_timeout(store.ttl_attribute()).await;
        *self.ttl_failure.lock().unwrap_or_else(PoisonError::into_inner) = outcome.as_ref().err().map(Error::kind);
        match outcome {
            Ok(Some(attribute)) => {
                telemetry.table_expires(&attribute);
                *self.ttl.lock().unwrap_or_else(PoisonError::into_inner) = Some(attribute);
            }
            Ok(None) => {}
            Err(error) => telemetry.check_postponed(&error),
        }
    }

    /// The attribute by which DynamoDB expires items, if this client knows of one.
    pub(super) fn ttl_attribute(&self) -> Option<String> {
        self.ttl.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Refuses the table's TTL attribute as an additional attribute, because DynamoDB would then delete the record, and
    /// its fencing token with it.
    pub(crate) fn check_attribute(&self, name: &str) -> Result<(), Error> {
        if self.ttl.lock().unwrap_or_else(PoisonError::into_inner).as_deref() != Some(name) {
            return Ok(());
        }
        let message =
            format!("{name:?} can't be an additional attribute: the table expires items by it, locks included");
        Err(Error::new(ErrorKind::InvalidInput, message))
    }

    /// Classifies the outcome of a check, and stores it if it shows whether the table is compatible.
    pub(crate) fn note(&self, outcome: &Result<(), Error>) -> TableCheck {
        let kind = outcome.as_ref().err().map(Error::kind);
        let check = match kind {
            None => TableCheck::Compatible,
            Some(ErrorKind::TableIncompatible) => TableCheck::Incompatible,
            Some(ErrorKind::AccessDenied) => TableCheck::Denied,
            // This includes a table that is missing or not ready, which fails every other request too.
            Some(_) => TableCheck::NoResponse,
        };

        match check {
            TableCheck::Compatible | TableCheck::Incompatible => {
                self.checked.store(check == TableCheck::Compatible, Ordering::Release);
                let incompatible = outcome.as_ref().err().cloned();
                *self.incompatible.lock().unwrap_or_else(PoisonError::into_inner) = incompatible;
                self.end_pending();
            }
            // The result of the previous check still applies.
            TableCheck::Denied | TableCheck::NoResponse => {}
        }
        check
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_check_result_stands_until_next_response() {
        let table_state = TableState::default();
        let failed = |kind| Err(Error::new(kind, "injected"));
        assert_eq!(table_state.note(&failed(ErrorKind::Unavailable)), TableCheck::NoResponse);
        assert!(!table_state.was_checked());
        assert!(table_state.obstacle().is_none(), "{:?}", table_state.obstacle());
        assert_eq!(table_state.note(&Ok(())), TableCheck::Compatible);
        assert_eq!(table_state.note(&failed(ErrorKind::AccessDenied)), TableCheck::Denied);
        assert!(table_state.was_checked());
        assert!(table_state.obstacle().is_none(), "{:?}", table_state.obstacle());
        assert_eq!(table_state.note(&failed(ErrorKind::TableIncompatible)), TableCheck::Incompatible);
        assert_eq!(table_state.note(&failed(ErrorKind::Unavailable)), TableCheck::NoResponse);
        assert!(!table_state.was_checked() && table_state.obstacle().is_some(), "an outage changes nothing");
        assert_eq!(table_state.note(&Ok(())), TableCheck::Compatible);
        assert!(table_state.was_checked());
        assert!(table_state.obstacle().is_none(), "{:?}", table_state.obstacle());
    }
}
