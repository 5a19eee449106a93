//! Variance and regression. Integers and numerics exactly, in numeric; floats by Youngs and Cramer's updates, as PostgreSQL 12 and
//! later, so that the last digits agree.

use cortex_shard_api::{Datum, SqlType, ValueError, value::Numeric};
use num_bigint::BigInt;

use super::{
    Spec, overflow,
    saved::{
        State, put_bytes, put_datum, put_f64, put_u64, take_bytes, take_datum, take_f64, take_u64,
    },
};
use crate::session::EvalContext;
use crate::{kernels::values::float, scalar::cast_value};

pub(super) fn state(spec: &Spec) -> Option<Box<dyn State>> {
    let name = spec.name.as_str();
    if let [ty] = spec.args[..] {
        let (root, sample) = match name {
            "stddev" | "stddev_samp" => (true, true),
            "stddev_pop" => (true, false),
            "variance" | "var_samp" => (false, true),
            "var_pop" => (false, false),
            _ => return None,
        };
        return Some(if matches!(ty, SqlType::Float4 | SqlType::Float8) {
            Box::new(FloatMoments { root, sample, n: 0.0, sx: 0.0, sxx: 0.0 })
        } else {
            Box::new(NumericMoments {
                ty,
                root,
                sample,
                n: 0,
                sum: Numeric::from_i64(0),
                squares: Numeric::from_i64(0),
                wide_squares: Wide::default(),
            })
        });
    }
    let [_, _] = spec.args[..] else { return None };
    let result = match name {
        "corr" => Regression::Corr,
        "covar_pop" => Regression::CovarPop,
        "covar_samp" => Regression::CovarSamp,
        "regr_avgx" => Regression::AvgX,
        "regr_avgy" => Regression::AvgY,
        "regr_count" => Regression::Count,
        "regr_intercept" => Regression::Intercept,
        "regr_r2" => Regression::R2,
        "regr_slope" => Regression::Slope,
        "regr_sxx" => Regression::Sxx,
        "regr_sxy" => Regression::Sxy,
        "regr_syy" => Regression::Syy,
        _ => return None,
    };
    Some(Box::new(Regressed { result, n: 0.0, sx: 0.0, sxx: 0.0, sy: 0.0, syy: 0.0, sxy: 0.0 }))
}

#[derive(Debug)]
struct FloatMoments {
    root: bool,
    sample: bool,
    n: f64,
    sx: f64,
    sxx: f64,
}

impl State for FloatMoments {
    fn update(&mut self, args: &[Datum]) -> Result<(), ValueError> {
        if matches!(args[0], Datum::Null) {
            return Ok(());
        }
        let x = float(&args[0])?;
        let is_finite = self.sx.is_finite() && x.is_finite();
        self.n += 1.0;
        self.sx += x;
        if self.n > 1.0 {
            let distance = x * self.n - self.sx;
            self.sxx += distance * distance / (self.n * (self.n - 1.0));
            if self.sx.is_infinite() || self.sxx.is_infinite() {
                if is_finite {
                    return Err(overflow());
                }
                self.sxx = f64::NAN;
            }
        } else if !x.is_finite() {
            self.sxx = f64::NAN;
        }
        Ok(())
    }

    fn save(&self, out: &mut Vec<u8>) {
        for value in [self.n, self.sx, self.sxx] {
            put_f64(out, value);
        }
    }

    fn merge(&mut self, saved: &mut &[u8]) -> Result<(), ValueError> {
        let (n, sx, sxx) = (take_f64(saved)?, take_f64(saved)?, take_f64(saved)?);
        if n == 0.0 {
            return Ok(());
        }
        if self.n == 0.0 {
            (self.n, self.sx, self.sxx) = (n, sx, sxx);
            return Ok(());
        }
        let distance = self.sx / self.n - sx / n;
        let total = self.n + n;
        self.sxx += sxx + self.n * n * distance * distance / total;
        self.n = total;
        self.sx += sx;
        Ok(())
    }

    fn finish(&self) -> Result<Datum, ValueError> {
        let divisor = if self.sample { self.n - 1.0 } else { self.n };
        if divisor <= 0.0 {
            return Ok(Datum::Null);
        }
        let variance = self.sxx / divisor;
        Ok(Datum::Float8(if self.root { variance.sqrt() } else { variance }))
    }

    fn size(&self) -> usize {
        0
    }
}

/// The largest scale of a numeric value.
const SCALE_MAX: u16 = 16383;

/// A decimal number without the limits of the type numeric: `digits` × 10^-`scale`.
#[derive(Clone, Debug, Default)]
struct Wide {
    digits: BigInt,
    scale: u32,
}

impl Wide {
    /// Converts a finite value.
    fn of(value: &Numeric) -> Wide {
        Wide { digits: value.unscaled().unwrap_or_default(), scale: value.scale().into() }
    }

    fn squared(&self) -> Wide {
        Wide { digits: &self.digits * &self.digits, scale: 2 * self.scale }
    }

    fn digits_at(&self, scale: u32) -> BigInt {
        &self.digits * BigInt::from(10).pow(scale - self.scale)
    }

    fn plus(&self, other: &Wide) -> Wide {
        let scale = self.scale.max(other.scale);
        Wide { digits: self.digits_at(scale) + other.digits_at(scale), scale }
    }

    /// Drops the digits beyond `SCALE_MAX`. A quotient has far fewer, so truncation cannot change
    /// how the quotient is rounded.
    fn truncated(self) -> Numeric {
        let excess = self.scale.saturating_sub(SCALE_MAX.into());
        let scale = (self.scale - excess) as u16;
        Numeric::from_bigint(self.digits / BigInt::from(10).pow(excess), scale)
    }
}

#[derive(Debug)]
struct NumericMoments {
    ty: SqlType,
    root: bool,
    sample: bool,
    n: u64,
    sum: Numeric,
    /// The sum of squares is `squares` plus `wide_squares`, the part that no numeric holds exactly.
    squares: Numeric,
    wide_squares: Wide,
}

impl NumericMoments {
    fn add_squares(&mut self, squares: &Numeric) {
        match self.squares.add(squares) {
            Ok(sum) => self.squares = sum,
            Err(_) => self.wide_squares = self.wide_squares.plus(&Wide::of(squares)),
        }
    }
}

impl State for NumericMoments {
    fn update(&mut self, args: &[Datum]) -> Result<(), ValueError> {
        let value =
            cast_value(args[0].clone(), self.ty, SqlType::Numeric, true, &EvalContext::default())?;
        let Datum::Numeric(x) = value else { return Ok(()) };
        self.n += 1;
        // Only the sum of squares may exceed the range of numeric.
        self.sum = self.sum.add(&x)?;
        match x.mul(&x) {
            Ok(square) if x.scale() <= SCALE_MAX / 2 => self.add_squares(&square),
            _ => self.wide_squares = self.wide_squares.plus(&Wide::of(&x).squared()),
        }
        Ok(())
    }

    fn save(&self, out: &mut Vec<u8>) {
        put_u64(out, self.n);
        put_datum(out, &Datum::Numeric(self.sum.clone()), SqlType::Numeric);
        put_datum(out, &Datum::Numeric(self.squares.clone()), SqlType::Numeric);
        // Optional, so that states of protocol version 10 have the same form.
        if self.wide_squares.digits != BigInt::ZERO {
            put_u64(out, self.wide_squares.scale.into());
            put_bytes(out, &self.wide_squares.digits.to_signed_bytes_be());
        }
    }

    fn merge(&mut self, saved: &mut &[u8]) -> Result<(), ValueError> {
        self.n += take_u64(saved)?;
        if let Datum::Numeric(sum) = take_datum(saved, SqlType::Numeric)? {
            self.sum = self.sum.add(&sum)?;
        }
        if let Datum::Numeric(squares) = take_datum(saved, SqlType::Numeric)? {
            self.add_squares(&squares);
        }
        if !saved.is_empty() {
            let scale = take_u64(saved)?.min(2 * u64::from(SCALE_MAX)) as u32;
            let digits = BigInt::from_signed_bytes_be(take_bytes(saved)?);
            self.wide_squares = self.wide_squares.plus(&Wide { digits, scale });
        }
        Ok(())
    }

    /// Returns (n·Σx² - (Σx)²) / (n·(n or n-1)). The root has as many digits as the quotient.
    fn finish(&self) -> Result<Datum, ValueError> {
        let minimum = if self.sample { 1 } else { 0 };
        if self.n <= minimum {
            return Ok(Datum::Null);
        }
        if !self.sum.is_finite() {
            return Ok(Datum::Numeric(Numeric::NAN));
        }
        let mut squares = Wide::of(&self.squares).plus(&self.wide_squares);
        squares.digits *= self.n;
        let mut square = Wide::of(&self.sum).squared();
        square.digits = -square.digits;
        let numerator = squares.plus(&square);
        if numerator.digits <= BigInt::ZERO {
            return Ok(Datum::Numeric(Numeric::from_i64(0)));
        }
        let n = Numeric::from_i64(self.n as i64);
        let divisor = n.mul(&Numeric::from_i64((self.n - minimum) as i64))?;
        let variance = numerator.truncated().div(&divisor)?;
        Ok(Datum::Numeric(if self.root {
            variance.sqrt_to(i32::from(variance.scale()))?
        } else {
            variance
        }))
    }

    fn size(&self) -> usize {
        self.wide_squares.digits.bits() as usize / 8
    }
}

#[derive(Clone, Copy, Debug)]
enum Regression {
    Corr,
    CovarPop,
    CovarSamp,
    AvgX,
    AvgY,
    Count,
    Intercept,
    R2,
    Slope,
    Sxx,
    Sxy,
    Syy,
}

#[derive(Debug)]
struct Regressed {
    result: Regression,
    n: f64,
    sx: f64,
    sxx: f64,
    sy: f64,
    syy: f64,
    sxy: f64,
}

impl State for Regressed {
    /// Arguments are (y, x), as SQL has them.
    fn update(&mut self, args: &[Datum]) -> Result<(), ValueError> {
        if matches!(args[0], Datum::Null) || matches!(args[1], Datum::Null) {
            return Ok(());
        }
        let (y, x) = (float(&args[0])?, float(&args[1])?);
        let (is_x_finite, is_y_finite) =
            (self.sx.is_finite() && x.is_finite(), self.sy.is_finite() && y.is_finite());
        self.n += 1.0;
        self.sx += x;
        self.sy += y;
        if self.n > 1.0 {
            let (dx, dy) = (x * self.n - self.sx, y * self.n - self.sy);
            let scale = 1.0 / (self.n * (self.n - 1.0));
            self.sxx += dx * dx * scale;
            self.syy += dy * dy * scale;
            self.sxy += dx * dy * scale;
            for (sum, is_finite) in [
                (&mut self.sxx, is_x_finite),
                (&mut self.syy, is_y_finite),
                (&mut self.sxy, is_x_finite && is_y_finite),
            ] {
                match (sum.is_infinite(), is_finite) {
                    (true, true) => return Err(overflow()),
                    (true, false) => *sum = f64::NAN,
                    (false, _) => {}
                }
            }
        } else {
            if !x.is_finite() {
                (self.sxx, self.sxy) = (f64::NAN, f64::NAN);
            }
            if !y.is_finite() {
                (self.syy, self.sxy) = (f64::NAN, f64::NAN);
            }
        }
        Ok(())
    }

    fn save(&self, out: &mut Vec<u8>) {
        for value in [self.n, self.sx, self.sxx, self.sy, self.syy, self.sxy] {
            put_f64(out, value);
        }
    }

    fn merge(&mut self, saved: &mut &[u8]) -> Result<(), ValueError> {
        let mut next = || take_f64(saved);
        let (n, sx, sxx, sy, syy, sxy) = (next()?, next()?, next()?, next()?, next()?, next()?);
        if n == 0.0 {
            return Ok(());
        }
        if self.n == 0.0 {
            (self.n, self.sx, self.sxx, self.sy, self.syy, self.sxy) = (n, sx, sxx, sy, syy, sxy);
            return Ok(());
        }
        let total = self.n + n;
        let (dx, dy) = (self.sx / self.n - sx / n, self.sy / self.n - sy / n);
        self.sxx += sxx + self.n * n * dx * dx / total;
        self.syy += syy + self.n * n * dy * dy / total;
        self.sxy += sxy + self.n * n * dx * dy / total;
        self.n = total;
        self.sx += sx;
        self.sy += sy;
        Ok(())
    }

    fn finish(&self) -> Result<Datum, ValueError> {
        if let Regression::Count = self.result {
            return Ok(Datum::Int8(self.n as i64));
        }
        if self.n < 1.0 {
            return Ok(Datum::Null);
        }
        let value = match self.result {
            Regression::Corr if self.sxx == 0.0 || self.syy == 0.0 => None,
            Regression::Corr => Some(self.sxy / (self.sxx * self.syy).sqrt()),
            Regression::CovarPop => Some(self.sxy / self.n),
            Regression::CovarSamp if self.n < 2.0 => None,
            Regression::CovarSamp => Some(self.sxy / (self.n - 1.0)),
            Regression::AvgX => Some(self.sx / self.n),
            Regression::AvgY => Some(self.sy / self.n),
            Regression::Intercept | Regression::Slope | Regression::R2 if self.sxx == 0.0 => None,
            Regression::Intercept => Some((self.sy - self.sx * self.sxy / self.sxx) / self.n),
            Regression::Slope => Some(self.sxy / self.sxx),
            Regression::R2 if self.syy == 0.0 => Some(1.0),
            Regression::R2 => Some(self.sxy * self.sxy / (self.sxx * self.syy)),
            Regression::Sxx => Some(self.sxx),
            Regression::Sxy => Some(self.sxy),
            Regression::Syy => Some(self.syy),
            Regression::Count => None,
        };
        Ok(value.map_or(Datum::Null, Datum::Float8))
    }

    fn size(&self) -> usize {
        0
    }
}
