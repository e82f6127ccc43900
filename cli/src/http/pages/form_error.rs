//! Why a submitted form has no result, and what the operator may conclude from that.

use axum::http::StatusCode;
use dynamo_elector::{Error, ErrorKind};

use super::page_state::ErrorPage;
use crate::http::request::ApiError;
use crate::requests::may_have_been_applied;
use crate::view::ReadFailure;

pub(super) enum FormError {
    /// The form's input is wrong, or its action is not possible now.
    Rejected(ErrorPage),
    /// The form's subject has changed since the form was shown. The text says how.
    Outdated(String),
    /// The form's write has failed with this error, and may have been applied.
    Unknown(String),
}

impl FormError {
    pub(super) fn invalid(why: &str) -> Self {
        ErrorPage::new(StatusCode::BAD_REQUEST, &format!("{why}. Nothing was done")).into()
    }

    pub(super) fn outdated(why: &str) -> Self {
        Self::Outdated(why.to_owned())
    }

    /// For an error of a read that precedes the form's write.
    pub(super) fn of_read(error: &Error) -> Self {
        ErrorPage::unreadable(&error.into()).into()
    }

    /// For an error of the write that a form has asked for.
    pub(super) fn of_write(error: &Error) -> Self {
        let message = ReadFailure::from(error).to_string();
        match error.kind() {
            _ if may_have_been_applied(error) => Self::Unknown(message),
            ErrorKind::Refused => Self::Outdated(message),
            ErrorKind::InvalidInput => ErrorPage::new(StatusCode::BAD_REQUEST, &message).into(),
            ErrorKind::Held => ErrorPage::new(StatusCode::CONFLICT, &message).into(),
            _ => ErrorPage::new(StatusCode::BAD_GATEWAY, &message).into(),
        }
    }

    /// `may_have_acted` says that an earlier copy of the form has had an [unknown](Self::Unknown) result. That copy may
    /// itself be what has outdated the form.
    pub(super) fn into_page(self, may_have_acted: bool) -> ErrorPage {
        match self {
            Self::Rejected(page) => page,
            Self::Outdated(why) if may_have_acted => {
                let message = format!("{why}. This form had been sent before, and it may have been done then");
                ErrorPage::new(StatusCode::CONFLICT, &message)
            }
            Self::Outdated(why) => {
                ErrorPage::new(StatusCode::CONFLICT, &format!("{why}. Nothing was done. Open the form again"))
            }
            Self::Unknown(why) => {
                let message = format!("{why}. It may have been done. Sending this form again does not do it twice");
                ErrorPage::new(StatusCode::BAD_GATEWAY, &message)
            }
        }
    }
}

impl From<ErrorPage> for FormError {
    fn from(page: ErrorPage) -> Self {
        Self::Rejected(page)
    }
}

impl From<ApiError> for FormError {
    fn from(error: ApiError) -> Self {
        Self::Rejected(error.into())
    }
}
