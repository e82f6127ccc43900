//! The commands of `docs/backup.md`.

const PAGE: &str = include_str!("../../../docs/backup.md");

/// The only code block of the page that contains `text`.
#[track_caller]
pub(crate) fn block(text: &str) -> String {
    let blocks: Vec<&str> = PAGE.split("```").skip(1).step_by(2).filter(|block| block.contains(text)).collect();
    assert_eq!(blocks.len(), 1, "the number of code blocks that contain `{text}`");

    blocks[0].strip_prefix("sh\n").unwrap().trim().to_owned()
}

/// The first command in the page's prose that contains `text`.
#[track_caller]
pub(crate) fn command(text: &str) -> String {
    let prose = PAGE.split("```").step_by(2);
    let mut spans = prose.flat_map(|part| part.split('`').skip(1).step_by(2));
    let Some(command) = spans.find(|span| span.contains(text)) else { panic!("no command contains `{text}`") };
    command.to_owned()
}
