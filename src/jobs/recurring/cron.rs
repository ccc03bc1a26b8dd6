//! Cron expressions, including the spellings of other schedulers.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};

use crate::error::Error;

const MAX_EXPRESSION_BYTES: usize = 1024;

const LAYOUT_ADVICE: &str = "write only the fields `[second] minute hour day month weekday [year]`, without a command or \
    spaces in a list, or a name such as `@daily` or `@every 5m`";

/// The values that one field of an expression can have.
struct Field {
    unit: &'static str,
    min: usize,
    max: usize,
    /// The names of the values from `min` on.
    names: &'static str,
}

const FIELDS: [Field; 7] = [
    Field { unit: "seconds", min: 0, max: 59, names: "" },
    Field { unit: "minutes", min: 0, max: 59, names: "" },
    Field { unit: "hours", min: 0, max: 23, names: "" },
    Field { unit: "days", min: 1, max: 31, names: "" },
    Field { unit: "months", min: 1, max: 12, names: "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC" },
    Field { unit: WEEKDAYS, min: 0, max: 7, names: "SUN MON TUE WED THU FRI SAT" },
    Field { unit: YEARS, min: 1, max: 5000, names: "" },
];
const WEEKDAYS: &str = "days of the week";
const YEARS: &str = "years";

pub(super) fn parse(expression: &str) -> Result<Cron, Error> {
    if MAX_EXPRESSION_BYTES < expression.len() {
        return Err(invalid(expression, "it is longer than 1024 bytes"));
    }
    // With this rule, `0 1,13 * * *` counts as a job at fixed times, as in Vixie cron.
    let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
    let parsed = parser.parse(expression).or_else(|_| {
        let fields = split_fields(expression).filter(|_| !expression.contains('(')).ok_or(LAYOUT_ADVICE)?;
        let rewritten = rewrite(fields)?;
        let cron = parser.parse(&rewritten.join(" ")).map_err(|_| explain_error(&parser, fields, &rewritten))?;
        // No released program depends on these spellings, so a doubtful one can be refused.
        likely_mistake(expression).map_or(Ok(cron), Err)
    });
    parsed.map_err(|reason| invalid(expression, &reason))
}

/// Names the first invalid field, which the errors of the parser do not.
fn explain_error(parser: &CronParser, fields: [&str; 7], rewritten: &[String]) -> String {
    let is_invalid = |(index, text): (usize, &String)| {
        parser.parse(&format!("{}{text}{}", "* ".repeat(index), " *".repeat(6 - index))).is_err()
    };
    match rewritten.iter().enumerate().position(is_invalid).and_then(|index| FIELDS.iter().zip(fields).nth(index)) {
        Some((Field { unit, min, max, names }, text)) => {
            let (text, or) = (shorten(text).escape_debug(), if names.is_empty() { "" } else { ", or " });
            format!("`{text}` is not a valid field of {unit} ({min} to {max}{or}{names}): {LAYOUT_ADVICE}")
        }
        None => LAYOUT_ADVICE.to_owned(),
    }
}

/// Returns why a valid expression probably does not run when its author expects, and what to write instead.
pub(super) fn likely_mistake(expression: &str) -> Option<String> {
    let fields @ [_, _, _, days, _, weekdays, _] = split_fields(expression)?;
    let is_open = |field: &str| matches!(field.split(',').next(), Some("*" | "?"));
    let has_both_days = !is_open(days) && !is_open(weekdays) && !weekdays.starts_with('+');
    let field_count = expression.split_whitespace().count();
    let has_open_step = days.starts_with('*') || days.starts_with("1/") || weekdays.starts_with('*');
    if has_both_days && (has_open_step || field_count == 6) {
        let other = if has_open_step { "crontab" } else { "Spring" };
        return Some(format!(
            "either kind of day is enough here, but {other} would require both: write `+{weekdays}` for that"
        ));
    }
    let is_quartz = field_count == 7 || days == "?";
    if is_quartz && weekdays.split([',', '-']).any(|day| day.starts_with(|first: char| first.is_ascii_digit())) {
        return Some("Monday is 1 here, but 2 in Quartz: write the days as names, such as `MON-FRI`".to_owned());
    }
    FIELDS.iter().zip(fields).find_map(|(Field { unit, min, max, .. }, text)| {
        let mut steps = text.split(',').filter_map(|item| item.split_once('/')?.1.parse::<usize>().ok());
        let step = steps.find(|step| max - min + 1 < *step)?;
        Some(format!("a step of {step} {unit} is larger than its field, so only the first value matches: write an interval, such as `@every 90m`"))
    })
}

/// Returns all seven fields, with the defaults for seconds and years.
fn split_fields(expression: &str) -> Option<[&str; 7]> {
    let fields: Vec<_> = expression.split_whitespace().collect();
    match fields.len() {
        5 => [&["0"], &*fields, &["*"]].concat(),
        6 => [&*fields, &["*"]].concat(),
        _ => fields,
    }
    .try_into()
    .ok()
}

/// Rewrites the steps without a range, and the ranges that wrap around, which the parser lacks.
fn rewrite(fields: [&str; 7]) -> Result<Vec<String>, String> {
    if let [_, _, "?", ..] | [_, _, _, _, "?", ..] = fields {
        return Err(
            "only a day can be `?`, so write `*`. If the last of six fields is the year, put `0` for the seconds first"
                .to_owned(),
        );
    }
    let fields = FIELDS.iter().zip(fields).map(|(field, text)| {
        let (sign, items) = text.split_at(usize::from(text.starts_with('+')));
        let items: Result<Vec<_>, String> = items.split(',').map(|item| field.rewrite(item)).collect();
        Ok(format!("{sign}{}", items?.join(",")))
    });
    fields.collect()
}

impl Field {
    fn value(&self, text: &str) -> Option<usize> {
        let named = self.names.split_whitespace().position(|name| name.eq_ignore_ascii_case(text));
        named.map(|index| self.min + index).or(text.parse().ok())
    }

    fn rewrite(&self, item: &str) -> Result<String, String> {
        let Field { unit, min, max, .. } = *self;
        let (range, step) = item.split_once('/').map_or((item, None), |(range, step)| (range, Some(step)));
        let ends = range.split_once('-').and_then(|(first, last)| self.value(first).zip(self.value(last)));
        let ambiguous = || Err(format!("schedulers disagree about `{item}`: list the {unit}, separated by commas"));
        match (self.value(range), ends.filter(|(first, last)| last < first && unit != YEARS), step) {
            (Some(first), _, Some(step)) if first == min && unit != YEARS => Ok(format!("*/{step}")),
            (Some(_), _, Some(_)) if unit == WEEKDAYS => ambiguous(), // a week can end on Saturday or on Sunday
            (Some(first), _, Some(step)) => Ok(format!("{first}-{max}/{step}")),
            (_, Some(_), Some(_)) => ambiguous(),
            (_, Some((first, last)), None) => Ok(format!("{first}-{max},{min}-{last}")),
            _ => Ok(item.to_owned()),
        }
    }
}

pub(super) fn invalid(expression: &str, reason: &str) -> Error {
    let (expression, reason) = (shorten(expression), reason.replace(char::is_control, "?"));
    Error::illegal_argument(format!("invalid cron expression {expression:?}: {reason}"))
}

/// Returns the start of a text that is quoted in an error.
pub(super) fn shorten(text: &str) -> &str {
    text.char_indices().nth(100).and_then(|(end, _)| text.get(..end)).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_spellings_match_the_same_times_as_their_plain_forms() {
        let start = jiff::civil::date(2024, 1, 1).at(0, 0, 0, 0);
        let runs = |expression| parse(expression).unwrap().iter_after(start).take(40).collect::<Vec<_>>();
        for (spelling, plain) in [
            ("0/15 * * * *", "0,15,30,45 * * * *"),
            ("0 5/20 9 1/1 * ? *", "5,25,45 9 * * *"),
            ("0 12,22-2 * * *", "0 0,1,2,12,22,23 * * *"),
            ("0 0 * nov-feb Fri-Mon", "0 0 * 1,2,11,12 0,1,5,6"),
            ("0 0 30-2 * +SAT-MON", "0 0 1,2,30,31 * +0,1,6"),
        ] {
            assert_eq!(runs(spelling), runs(plain), "{spelling}");
        }
    }

    #[test]
    fn ambiguous_spelling_is_refused_with_advice() {
        for (expression, advice) in [
            ("0 21-3/2 * * *", "list the hours"),
            ("0 0 * * 1/2", "list the days of the week"),
            ("0 0/15 9 ? * 2-6", "MON-FRI"),
            ("0/90 * * * *", "@every"),
            ("0 9 1/1 * MON", "+MON"),
            ("0 24 * * *", "`24` is not a valid field of hours (0 to 23)"),
            ("0 9 * * MONDAY", "or SUN MON"),
            ("0 9 * * * /bin/backup", "without a command"),
            ("rate(5 minutes)", "@every 5m"),
            ("0 18 ? * MON-FRI *", "seconds first"),
        ] {
            let error = parse(expression).unwrap_err().to_string();
            assert!(error.contains(advice), "{error}");
        }
    }

    #[test]
    fn only_doubtful_expressions_are_likely_mistakes() {
        for doubtful in [
            "0 9 */1 * MON",
            "0 9 1 * */2",
            "0 0 9 1-7 * MON",
            "*/90 * * * *",
            "0 */36 * * *",
            "0 0 9 ? * 2-6",
            "0 9 ? * 2-6",
            "0 0 9 ? * 6#3",
        ] {
            assert!(parse(doubtful).is_ok() && likely_mistake(doubtful).is_some(), "{doubtful}");
        }
        for plain in ["@daily", "0 9 */2 * *", "0 9 */2 * +MON", "0 9 1 * 1", "*/60 * * * *", "0 0 9 ? * FRI#3"] {
            assert_eq!(likely_mistake(plain), None, "{plain}");
        }
    }
}
