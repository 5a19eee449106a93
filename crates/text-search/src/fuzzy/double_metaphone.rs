//! Double Metaphone (Lawrence Philips, 2000). The rules guess the origin of a name from its
//! spelling, and give a second code where another language would pronounce it differently.

use super::Place;

const CODE_LENGTH: usize = 4;
const VOWELS: &str = "AEIOUY";

/// The primary and the alternate sound at a place, and the number of their letters.
type Sound = (&'static str, &'static str, usize);

const fn both(sound: &'static str, n_letters: usize) -> Sound {
    (sound, sound, n_letters)
}

/// A word, with the properties that the rules share.
struct Word<'a> {
    start: Place<'a>,
    length: usize,
    is_slavic_or_germanic: bool,
}

/// Returns the primary and the alternate code.
pub fn double_metaphone(word: &str) -> [String; 2] {
    // Some rules look for the space after a word.
    let upper = word.to_ascii_uppercase() + "     ";
    let start = Place { word: upper.as_bytes(), at: 0 };
    let is_slavic_or_germanic = ["W", "K", "CZ"].iter().any(|it| upper.contains(it));
    let word = Word { start, length: word.len(), is_slavic_or_germanic };
    let mut codes = [String::new(), String::new()];
    let mut place = Place { at: usize::from(start.has(0, "GN|KN|PN|WR|PS")), ..start };
    while place.at < word.length && codes.iter().any(|it| it.len() < CODE_LENGTH) {
        let (primary, alternate, n_letters) = word.sound(place);
        codes[0].push_str(primary);
        codes[1].push_str(alternate);
        place.at += n_letters;
    }
    codes.iter_mut().for_each(|it| it.truncate(CODE_LENGTH));
    codes
}

/// Returns the number of letters of a sound that includes the next letter if it is one of these.
fn with_next(it: Place<'_>, letters: &str) -> usize {
    1 + usize::from(it.is(1, letters))
}

impl Word<'_> {
    fn is_last(&self, it: Place<'_>, offset: usize) -> bool {
        it.at + offset + 1 == self.length
    }

    fn is_germanic(&self) -> bool {
        self.start.has(0, "VAN |VON |SCH")
    }

    fn sound(&self, it: Place<'_>) -> Sound {
        match it.byte(0) {
            b'A' | b'E' | b'I' | b'O' | b'U' | b'Y' if it.at == 0 => both("A", 1),
            b'B' => both("P", with_next(it, "B")),
            b'C' => self.of_c(it),
            b'D' if it.has(1, "GI|GE|GY") => both("J", 3),
            b'D' if it.is(1, "G") => both("TK", 2),
            b'D' => both("T", with_next(it, "TD")),
            b'F' => both("F", with_next(it, "F")),
            b'G' => self.of_g(it),
            b'H' if (it.at == 0 || it.is(-1, VOWELS)) && it.is(1, VOWELS) => both("H", 2),
            b'J' => self.of_j(it),
            b'K' => both("K", with_next(it, "K")),
            b'L' if it.is(1, "L") && self.has_spanish_ll(it) => ("L", "", 2),
            b'L' => both("L", with_next(it, "L")),
            b'M' if it.has(-1, "UMB") && (self.is_last(it, 1) || it.has(2, "ER")) => both("M", 2),
            b'M' => both("M", with_next(it, "M")),
            b'N' => both("N", with_next(it, "N")),
            b'P' if it.is(1, "H") => both("F", 2),
            b'P' => both("P", with_next(it, "PB")),
            b'Q' => both("K", with_next(it, "Q")),
            b'R' if self.has_french_r(it) => ("", "R", with_next(it, "R")),
            b'R' => both("R", with_next(it, "R")),
            b'S' => self.of_s(it),
            b'T' if it.has(1, "ION|IA|CH") => both("X", 3),
            b'T' if it.has(1, "H|TH") && (it.has(2, "OM|AM") || self.is_germanic()) => both("T", 2),
            b'T' if it.has(1, "H|TH") => ("0", "T", 2),
            b'T' => both("T", with_next(it, "TD")),
            b'V' => both("F", with_next(it, "V")),
            b'W' => self.of_w(it),
            b'X' if it.at == 0 => both("S", 1),
            b'X' if self.is_last(it, 0) && it.has(-2, "AU|OU") => both("", with_next(it, "CX")),
            b'X' => both("KS", with_next(it, "CX")),
            b'Z' if it.is(1, "H") => both("J", 2),
            b'Z' if it.has(1, "ZO|ZI|ZA")
                || self.is_slavic_or_germanic && it.at > 0 && !it.is(-1, "T") =>
            {
                ("S", "TS", with_next(it, "Z"))
            }
            b'Z' => both("S", with_next(it, "Z")),
            // PostgreSQL reads these bytes as the letters C with cedilla and N with tilde of Latin-1.
            0xC7 => both("S", 1),
            0xD1 => both("N", 1),
            _ => both("", 1),
        }
    }

    fn has_spanish_ll(&self, it: Place<'_>) -> bool {
        let last = Place { at: self.length - 1, ..it };
        self.is_last(it, 2) && it.has(-1, "ILLO|ILLA|ALLE")
            || (last.has(-1, "AS|OS") || last.is(0, "AO")) && it.has(-1, "ALLE")
    }

    fn has_french_r(&self, it: Place<'_>) -> bool {
        self.is_last(it, 0)
            && !self.is_slavic_or_germanic
            && it.has(-2, "IE")
            && !it.has(-4, "ME|MA")
    }

    fn of_c(&self, it: Place<'_>) -> Sound {
        let is_hard_ach = it.at > 1
            && !it.is(-2, VOWELS)
            && it.has(-1, "ACH")
            && !it.is(2, "I")
            && (!it.is(2, "E") || it.has(-2, "BACHER|MACHER"));
        match () {
            () if is_hard_ach => both("K", 2),
            () if it.at == 0 && it.has(0, "CAESAR") => both("S", 2),
            () if it.has(0, "CHIA") => both("K", 2),
            () if it.is(1, "H") => self.of_ch(it),
            () if it.is(1, "Z") && !it.has(-2, "WICZ") => ("S", "X", 2),
            () if it.has(1, "CIA") => both("X", 3),
            () if it.is(1, "C") && !(it.at == 1 && it.is(-1, "M")) => match () {
                () if !it.is(2, "IEH") || it.has(2, "HU") => both("K", 2),
                () if it.at == 1 && it.is(-1, "A") || it.has(-1, "UCCEE|UCCES") => both("KS", 3),
                () => both("X", 3),
            },
            () if it.is(1, "KGQ") => both("K", 2),
            () if it.has(1, "IO|IE|IA") => ("S", "X", 2),
            () if it.is(1, "IEY") => both("S", 2),
            () if it.has(1, " C| Q| G") => both("K", 3),
            () if it.has(1, "CE|CI") => both("K", 1),
            () => both("K", with_next(it, "CKQ")),
        }
    }

    fn of_ch(&self, it: Place<'_>) -> Sound {
        let is_greek =
            it.at == 0 && it.has(1, "HARAC|HARIS|HOR|HYM|HIA|HEM") && !it.has(0, "CHORE");
        let is_hard = self.is_germanic()
            || it.has(-2, "ORCHES|ARCHIT|ORCHID")
            || it.is(2, "TS")
            || (it.at == 0 || it.is(-1, "AOUE")) && it.is(2, "LRNMBHFVW ");
        match () {
            () if it.at > 0 && it.has(0, "CHAE") => ("K", "X", 2),
            () if is_greek || is_hard || self.start.has(0, "MC") => both("K", 2),
            () if it.at > 0 => ("X", "K", 2),
            () => both("X", 2),
        }
    }

    fn of_g(&self, it: Place<'_>) -> Sound {
        let is_plain = self.is_slavic_or_germanic;
        match () {
            () if it.is(1, "H") => of_gh(it),
            () if it.is(1, "N") && it.at == 1 && it.is(-1, VOWELS) && !is_plain => ("KN", "N", 2),
            () if it.is(1, "N") && !it.has(2, "EY") && !is_plain => ("N", "KN", 2),
            () if it.is(1, "N") => both("KN", 2),
            () if it.has(1, "LI") && !is_plain => ("KL", "L", 2),
            () if it.at == 0 && it.has(1, "Y|ES|EP|EB|EL|EY|IB|IL|IN|IE|EI|ER") => ("K", "J", 2),
            () if it.has(1, "ER|Y")
                && !self.start.has(0, "DANGER|RANGER|MANGER")
                && !it.has(-1, "E|I|RGY|OGY") =>
            {
                ("K", "J", 2)
            }
            () if it.is(1, "EIY") || it.has(-1, "AGGI|OGGI") => match () {
                () if self.is_germanic() || it.has(1, "ET") => both("K", 2),
                () if it.has(1, "IER ") => both("J", 2),
                () => ("J", "K", 2),
            },
            () => both("K", with_next(it, "G")),
        }
    }

    fn of_j(&self, it: Place<'_>) -> Sound {
        let (is_saint, n_letters) = (self.start.has(0, "SAN "), with_next(it, "J"));
        match () {
            () if is_saint || it.at == 0 && it.has(0, "JOSE ") => both("H", 1),
            () if it.has(0, "JOSE") => ("J", "H", 1),
            () if it.at == 0 => ("J", "A", n_letters),
            () if it.is(-1, VOWELS) && !self.is_slavic_or_germanic && it.is(1, "AO") => {
                ("J", "H", n_letters)
            }
            () if self.is_last(it, 0) => ("J", "", n_letters),
            () if it.is(1, "LTKSNMBZ") || it.is(-1, "SKL") => both("", n_letters),
            () => both("J", n_letters),
        }
    }

    fn of_s(&self, it: Place<'_>) -> Sound {
        match () {
            () if it.has(-1, "ISL|YSL") => both("", 1),
            () if it.at == 0 && it.has(0, "SUGAR") => ("X", "S", 1),
            () if it.has(1, "HEIM|HOEK|HOLM|HOLZ") => both("S", 2),
            () if it.is(1, "H") => both("X", 2),
            () if it.has(1, "IO|IA") => {
                ("S", if self.is_slavic_or_germanic { "S" } else { "X" }, 3)
            }
            () if it.at == 0 && it.is(1, "MNLW") || it.is(1, "Z") => ("S", "X", with_next(it, "Z")),
            () if it.has(1, "CHER|CHEN") => ("X", "SK", 3),
            () if it.has(1, "CHOO|CHUY|CHED|CHEM") => both("SK", 3),
            () if it.has(1, "CH") && it.at == 0 && !it.is(3, "AEIOUYW") => ("X", "S", 3),
            () if it.has(1, "CH") => both("X", 3),
            () if it.is(1, "C") => both(if it.is(2, "IEY") { "S" } else { "SK" }, 3),
            () if self.is_last(it, 0) && it.has(-2, "AI|OI") => ("", "S", 1),
            () => both("S", with_next(it, "SZ")),
        }
    }

    fn of_w(&self, it: Place<'_>) -> Sound {
        let is_polish = it.has(0, "WICZ|WITZ");
        let is_final = self.is_last(it, 0) && it.is(-1, VOWELS)
            || it.has(-1, "EWSKI|EWSKY|OWSKI|OWSKY")
            || self.start.has(0, "SCH");
        match () {
            () if it.is(1, "R") => both("R", 2),
            () if it.at == 0 && is_polish => ("ATS", "FFX", 4),
            () if it.at == 0 && it.is(1, VOWELS) => ("A", "F", 1),
            () if it.at == 0 && it.is(1, "H") => both("A", 1),
            () if is_final => ("", "F", 1),
            () if is_polish => ("TS", "FX", 4),
            () => both("", 1),
        }
    }
}

fn of_gh(it: Place<'_>) -> Sound {
    let sound = match () {
        () if it.at == 0 && it.is(2, "I") => "J",
        () if it.at == 0 || !it.is(-1, VOWELS) => "K",
        () if it.is(-2, "BHD") || it.is(-3, "BHD") || it.is(-4, "BH") => "",
        () if it.is(-1, "U") && it.is(-3, "CGLRT") => "F",
        () if it.is(-1, "I") => "",
        () => "K",
    };
    both(sound, 2)
}
