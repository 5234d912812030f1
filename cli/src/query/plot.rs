//! Small plots of text.

/// A block for each eighth of a character's height.
const BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Divides the time from `start` to `end` into `width` equal parts and returns the greatest value
/// in each part, or None if it has no value. `points` are pairs of a time and a value. Values that
/// are not finite count as missing.
pub(super) fn parts(points: &[(u64, f64)], start: u64, end: u64, width: usize) -> Vec<Option<f64>> {
    let mut parts: Vec<Option<f64>> = vec![None; width];
    let length = u128::from(end.saturating_sub(start).max(1));
    for (time, value) in points.iter().filter(|(_, value)| value.is_finite()) {
        let at = (u128::from(time.saturating_sub(start)) * width as u128 / length) as usize;
        if let Some(part) = parts.get_mut(at.min(width.saturating_sub(1))) {
            *part = Some(part.map_or(*value, |other| other.max(*value)));
        }
    }
    parts
}

/// Returns a plot of one line. Each part is a block whose height is its share of `most`. A part
/// without a value is blank, and one with zero or less is the lowest line.
pub(super) fn line(parts: &[Option<f64>], most: f64) -> String {
    let block = |value: &f64| {
        let share = (value / most).clamp(0.0, 1.0);
        if share > 0.0 { BLOCKS[((share * 8.0).ceil() as usize).clamp(1, 8) - 1] } else { '_' }
    };
    parts.iter().map(|part| part.as_ref().map_or(' ', block)).collect()
}

/// Returns a plot of `height` lines, the highest first.
pub(super) fn chart(parts: &[Option<f64>], most: f64, height: usize) -> Vec<String> {
    let eighths =
        |value: f64| ((value / most).clamp(0.0, 1.0) * (height * 8) as f64).ceil() as usize;
    (0..height)
        .rev()
        .map(|row| {
            let block = |part: &Option<f64>| match part {
                None => ' ',
                Some(value) => match eighths(*value).saturating_sub(row * 8) {
                    0 if row == 0 => '_',
                    0 => ' ',
                    above => BLOCKS[above.min(8) - 1],
                },
            };
            parts.iter().map(block).collect()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_has_its_greatest_value() {
        let points = [(0, 1.0), (1, 3.0), (2, 2.0), (9, 8.0), (10, 4.0), (5, f64::NAN)];
        assert_eq!(parts(&points, 0, 10, 5), [Some(3.0), Some(2.0), None, None, Some(8.0)]);
        assert_eq!(parts(&points, 0, 10, 0), []);
        assert_eq!(parts(&[(7, 1.0)], 7, 7, 2), [Some(1.0), None]);
    }

    #[test]
    fn heights_are_shares_of_the_greatest() {
        let parts = [Some(8.0), Some(4.0), Some(0.1), Some(0.0), None, Some(-1.0)];
        assert_eq!(line(&parts, 8.0), "█▄▁_ _");
        assert_eq!(chart(&parts, 8.0, 2), ["█     ", "██▁_ _"]);
        assert_eq!(line(&[Some(0.0)], 0.0), "_");
    }
}
