//! The DynamoDB operations that this crate sends.

use std::sync::Arc;

use crate::protocol::WriteKind;
use crate::store::format::fields::RecordFields;

/// A DynamoDB operation, under the name that metrics use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Op {
    GetItem,
    UpdateItem,
    DeleteItem,
    Scan,
    Query,
    DescribeTable,
    DescribeTimeToLive,
    CreateTable,
}

impl Op {
    pub(crate) const ALL: [Self; 8] = [
        Self::GetItem,
        Self::UpdateItem,
        Self::DeleteItem,
        Self::Scan,
        Self::Query,
        Self::DescribeTable,
        Self::DescribeTimeToLive,
        Self::CreateTable,
    ];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::GetItem => "GetItem",
            Self::UpdateItem => "UpdateItem",
            Self::DeleteItem => "DeleteItem",
            Self::Scan => "Scan",
            Self::Query => "Query",
            Self::DescribeTable => "DescribeTable",
            Self::DescribeTimeToLive => "DescribeTimeToLive",
            Self::CreateTable => "CreateTable",
        }
    }
}

/// The DynamoDB operation by which a write of this kind is sent.
pub(in crate::store) fn op_of(kind: WriteKind, fields: &RecordFields) -> Op {
    if kind == WriteKind::Release && fields.delete_on_release { Op::DeleteItem } else { Op::UpdateItem }
}

/// A callback that receives the capacity units of each operation that DynamoDB has responded to.
pub(crate) type CapacityMeter = Arc<dyn Fn(Op, f64) + Send + Sync>;
