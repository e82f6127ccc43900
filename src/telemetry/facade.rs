//! The versions of the `metrics` crate that this crate reports to.
//!
//! Each version has its own global recorder, and an application installs only one of them. If this crate reported to the
//! other version, the application's scrapes would be empty, without any error. So every series is reported to both.

use smallvec::SmallVec;

use super::event::Name;

#[derive(Debug, Clone, Copy)]
pub(super) enum Facade {
    V0_24,
    V0_25,
}

/// Evaluates `$body`, in which `$metrics` names the version of the crate that `$facade` stands for.
macro_rules! with_crate {
    ($facade:expr, |$metrics:ident| $body:expr) => {
        match $facade {
            Facade::V0_24 => {
                use ::metrics_024 as $metrics;
                $body
            }
            Facade::V0_25 => {
                use ::metrics as $metrics;
                $body
            }
        }
    };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Unit {
    Bytes,
    Count,
    Seconds,
}

impl Facade {
    pub(super) const ALL: [Self; 2] = [Self::V0_24, Self::V0_25];

    /// The address of the current recorder. It changes when the application installs one.
    pub(super) fn recorder(self) -> usize {
        with_crate!(self, |facade| facade::with_recorder(|recorder| std::ptr::from_ref(recorder).cast::<()>().addr()))
    }

    pub(super) fn describe(self, name: &'static str, kind: Kind, unit: Unit, help: &'static str) {
        with_crate!(self, |facade| {
            let unit = match unit {
                Unit::Bytes => facade::Unit::Bytes,
                Unit::Count => facade::Unit::Count,
                Unit::Seconds => facade::Unit::Seconds,
            };
            match kind {
                Kind::Counter => facade::describe_counter!(name, unit, help),
                Kind::Gauge => facade::describe_gauge!(name, unit, help),
                Kind::Histogram => facade::describe_histogram!(name, unit, help),
            }
        });
    }
}

/// The value of a label. Both variants are passed to the recorder without copying the text.
#[derive(Debug, Clone, Copy)]
pub(super) enum Text<'a> {
    Fixed(&'static str),
    Shared(&'a Name),
}

/// One series, which its metric name and its labels identify.
///
/// Each use gets a new handle from the current recorder, because a handle from before the application has installed its
/// recorder would never record anything.
pub(super) struct Series<'a> {
    pub(super) facade: Facade,
    pub(super) name: &'static str,
    pub(super) labels: SmallVec<(&'static str, Text<'a>), 4>,
}

/// Evaluates `$body` with the handle that the macro `$kind` of `metrics` returns for a series.
macro_rules! with_handle {
    ($series:expr, $kind:ident, |$handle:ident| $body:expr) => {
        with_crate!($series.facade, |facade| {
            let labels = $series.labels.iter().map(|&(label, text)| match text {
                Text::Fixed(text) => facade::Label::from_static_parts(label, text),
                Text::Shared(text) => facade::Label::new(label, facade::SharedString::from_shared(Name::clone(text))),
            });
            let labels: Vec<_> = labels.collect();
            let $handle = facade::$kind!($series.name, labels);
            $body
        })
    };
}

pub(super) struct Counter<'a>(pub(super) Series<'a>);

impl Counter<'_> {
    pub(super) fn increment(&self, by: u64) {
        with_handle!(self.0, counter, |counter| counter.increment(by));
    }
}

pub(super) struct Gauge<'a>(pub(super) Series<'a>);

impl Gauge<'_> {
    pub(super) fn increment(&self, by: f64) {
        with_handle!(self.0, gauge, |gauge| gauge.increment(by));
    }

    pub(super) fn set(&self, value: impl Into<f64>) {
        let value = value.into();
        with_handle!(self.0, gauge, |gauge| gauge.set(value));
    }
}

pub(super) struct Histogram<'a>(pub(super) Series<'a>);

impl Histogram<'_> {
    pub(super) fn record(&self, value: f64) {
        with_handle!(self.0, histogram, |histogram| histogram.record(value));
    }

    /// Creates the series without a value.
    pub(super) fn create(&self) {
        with_handle!(self.0, histogram, |histogram| drop(histogram));
    }
}
