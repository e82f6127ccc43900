//! The search for names, on the pages that list elections or jobs.

use maud::{Html, html};

use crate::http::request::QueryParams;

/// A list has a search field if it has more entries than this.
const SEARCH_THRESHOLD: usize = 15;

pub(super) struct Search<'a> {
    typed: &'a str,
    lower_case: String,
}

impl<'a> Search<'a> {
    pub(super) fn new(query: &'a QueryParams) -> Self {
        let typed = query.get("search").unwrap_or_default().trim();
        Self { typed, lower_case: typed.to_lowercase() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.typed.is_empty()
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        self.is_empty() || name.to_lowercase().contains(&self.lower_case)
    }

    /// The search field of a list with this many `entries`. `election` is the parameter `name` of the list's page.
    pub(super) fn form(&self, entries: usize, election: Option<&str>) -> Html {
        html! {
            @if entries > SEARCH_THRESHOLD || !self.is_empty() {
                form.search #find role="search" {
                    @if let Some(name) = election { input type="hidden" name="name" value=(name); }
                    label for="search" { "Name contains" }
                    input #search type="search" name="search" value=(self.typed);
                    button { "Search" }
                }
            }
        }
    }
}
