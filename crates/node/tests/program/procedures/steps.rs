//! Reads the numbered steps of a procedure.

const PAGE: &str = include_str!("../../../../../docs/reconfiguring.md");

/// The text of a step, on one line and without its number.
#[derive(Debug)]
pub(super) struct Step(String);

/// Returns the steps in a section of the page.
pub(super) fn on_page(heading: &str) -> Vec<Step> {
    let heading = format!("{heading}\n");
    let section = PAGE.split("\n## ").find(|section| section.starts_with(&heading));
    let steps = parse(section.unwrap_or_else(|| panic!("the page has no section {heading}")));
    assert!(!steps.is_empty(), "there are no steps in {heading}");
    steps
}

/// Returns the items of the numbered lists in a text.
pub(super) fn parse(text: &str) -> Vec<Step> {
    // An indented line continues its item.
    let text = text.replace("\n   ", " ");
    text.lines().filter_map(Step::parse).collect()
}

impl Step {
    fn parse(line: &str) -> Option<Self> {
        let (number, text) = line.split_once(". ")?;
        number.parse::<u32>().is_ok().then(|| Self(text.to_owned()))
    }

    /// Returns the words before the first comma, full stop or code, such as `Stop server 3`.
    pub(super) fn opening(&self) -> &str {
        let end = self.0.find([',', '.', '`']).unwrap_or(self.0.len());
        self.0[..end].trim_end()
    }

    /// Returns the first code between backticks.
    pub(super) fn command(&self) -> &str {
        self.between("`", '`').unwrap_or_else(|| panic!("{self:?} has no command"))
    }

    /// Returns what the servers print when they have reloaded, such as `changed 3`.
    pub(super) fn confirmation(&self) -> &str {
        self.between("confirms \"", '"').unwrap_or_else(|| panic!("{self:?} has no confirmation"))
    }

    /// Returns the server on whose host the operator must take this step, if the step names one.
    pub(super) fn host(&self) -> Option<u32> {
        let (_, rest) = self.0.split_once("on the host of server ")?;
        let pid = rest.split([',', '.', ' ']).next()?;
        Some(pid.parse().unwrap())
    }

    #[track_caller]
    pub(super) fn is_unknown(&self) -> ! {
        panic!("the test does not know how to take {self:?}")
    }

    fn between(&self, start: &str, end: char) -> Option<&str> {
        let (_, rest) = self.0.split_once(start)?;
        let (inside, _) = rest.split_once(end)?;
        Some(inside)
    }
}
