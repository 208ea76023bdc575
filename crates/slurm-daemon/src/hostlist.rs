//! Slurm's lists of machines, such as `gpu[08-10],login`.

const NAMES_MAX: usize = 100_000;
/// For all names together, counted again at each pair of brackets.
const BYTES_MAX: usize = 4 << 20;

/// Splits at the commas outside brackets.
pub fn split(list: &str) -> impl Iterator<Item = &str> {
    let mut is_inside = false;
    let is_separator = move |letter| {
        is_inside = (is_inside || letter == '[') && letter != ']';
        letter == ',' && !is_inside
    };
    list.split(is_separator).filter(|item| !item.is_empty())
}

/// `None` if the list is malformed or too long.
pub fn expand(list: &str) -> Option<Vec<String>> {
    let mut all = Vec::new();
    let mut bytes_left = BYTES_MAX;
    let mut counted = |name: String| {
        bytes_left = bytes_left.checked_sub(name.len())?;
        Some(name)
    };
    for item in list.split_whitespace().flat_map(split) {
        let mut names = vec![String::new()];
        let mut rest = item;
        while let Some((prefix, inside)) = rest.split_once('[') {
            let (ranges, after) = inside.split_once(']')?;
            let numbers = numbers(ranges).filter(|numbers| numbers.len() * names.len() <= NAMES_MAX)?;
            let longer = |name| numbers.iter().map(move |number| format!("{name}{prefix}{number}"));
            names = names.iter().flat_map(longer).map(&mut counted).collect::<Option<_>>()?;
            rest = after;
        }
        all.extend(names.into_iter().map(|name| counted(name + rest)).collect::<Option<Vec<_>>>()?);
        if all.len() > NAMES_MAX {
            return None;
        }
    }
    Some(all)
}

fn numbers(ranges: &str) -> Option<Vec<String>> {
    let mut numbers = Vec::new();
    for range in ranges.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let width = Some(first.len()).filter(|width| *width <= 20)?;
        let values = first.parse::<usize>().ok()?..=last.parse().ok()?;
        if values.end().checked_sub(*values.start())? >= NAMES_MAX - numbers.len() {
            return None;
        }
        numbers.extend(values.map(|value| format!("{value:0width$}")));
    }
    Some(numbers)
}

/// A name as its prefix and its last digits.
fn parts(name: &str) -> (&str, &str) {
    name.split_at(name.trim_end_matches(|letter: char| letter.is_ascii_digit()).len())
}

/// Puts `node9` before `node10`.
pub fn order(name: &str) -> (String, Option<u64>, String) {
    let (prefix, digits) = parts(name);
    (prefix.to_owned(), digits.parse().ok(), digits.to_owned())
}

/// Keeps the order of the names, which is that of the ranks.
pub fn compress(names: &[String]) -> String {
    // Not every reader of these lists takes brackets in an address.
    let number = |name: &str| parts(name).1.parse::<u32>().ok().filter(|_| !name.contains(['.', ':']));
    let is_sibling = |a: &String, b: &String| parts(a).0 == parts(b).0 && number(a).and(number(b)).is_some();
    let is_next = |a: &String, b: &String| {
        let width = parts(a).1.len();
        number(a).is_some_and(|number| format!("{:0width$}", u64::from(number) + 1) == parts(b).1)
    };
    let range = |run: &[String]| match run {
        [first, .., last] => format!("{}-{}", parts(first).1, parts(last).1),
        _ => parts(&run[0]).1.to_owned(),
    };
    let group = |siblings: &[String]| match siblings {
        [only] => only.clone(),
        _ => {
            let ranges: Vec<_> = siblings.chunk_by(is_next).map(range).collect();
            format!("{}[{}]", parts(&siblings[0]).0, ranges.join(","))
        }
    };
    names.chunk_by(is_sibling).map(group).collect::<Vec<_>>().join(",")
}

/// `2(x3),1`.
pub fn repeated(counts: &[u32]) -> String {
    let run =
        |run: &[u32]| if run.len() == 1 { run[0].to_string() } else { format!("{}(x{})", run[0], run.len()) };
    counts.chunk_by(|a, b| a == b).map(run).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_and_written_with_its_zeros_and_its_order() {
        for list in ["gpu[08-10],login", "n[9-11,2]", "a,b1", "10.0.0.1,10.0.0.2", "n[099-100,7]"] {
            assert_eq!(compress(&expand(list).unwrap()), list);
        }
        assert_eq!(expand("r[1-2]n[1,3]x").unwrap(), ["r1n1x", "r1n3x", "r2n1x", "r2n3x"]);
        let long = format!("n[0-99999]{}", "x".repeat(1000));
        for bad in ["n[1", "n[2-1]", "n[]", "n[0-99999999999]", "a[0-999]b[0-999]", &long] {
            assert_eq!(expand(bad), None, "{bad}");
        }
        assert_eq!(repeated(&[2, 2, 2, 1]), "2(x3),1");
    }
}
