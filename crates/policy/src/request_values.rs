//! The values of a request's condition keys during one decision. Each is looked up and converted only once, however
//! many conditions test it.

use crate::{
    condition::parse_date,
    condition_key::{ConditionValueSource, Key},
    limits::STEPS_PER_KEY,
    wildcard::{StepCounter, Text},
};
use std::{
    borrow::Cow,
    cell::{OnceCell, RefCell},
    collections::BTreeMap,
    net::IpAddr,
    rc::Rc,
};
use time::OffsetDateTime;

/// Reports the steps of the decision to the source when it is dropped.
pub struct RequestValues<'v> {
    source: &'v dyn ConditionValueSource,
    by_key: RefCell<BTreeMap<Key, Rc<[Value<'v>]>>>,
    pub steps: StepCounter,
}

impl<'v> RequestValues<'v> {
    pub fn new(source: &'v dyn ConditionValueSource) -> Self {
        Self { source, by_key: RefCell::default(), steps: StepCounter::default() }
    }

    pub fn get(&self, key: &Key) -> Rc<[Value<'v>]> {
        self.steps.add(STEPS_PER_KEY);
        if let Some(values) = self.by_key.borrow().get(key) {
            return Rc::clone(values);
        }

        let values: Rc<[_]> = self.source.get(key).into_iter().map(Value::new).collect();
        self.steps.add(key.first_use_steps() + values.iter().map(|value| value.as_str().len() as u64).sum::<u64>());
        self.by_key.borrow_mut().insert(key.clone(), Rc::clone(&values));
        values
    }
}

impl Drop for RequestValues<'_> {
    fn drop(&mut self) {
        self.source.record_steps(self.steps.total());
    }
}

/// One value of a key, with the forms in which operators have needed it.
pub struct Value<'v> {
    pub text: Text<'v>,
    lowercase: OnceCell<Text<'static>>,
    arn_parts: OnceCell<Vec<Text<'static>>>,
    number: OnceCell<Option<f64>>,
    date: OnceCell<Option<OffsetDateTime>>,
    address: OnceCell<Option<IpAddr>>,
}

impl<'v> Value<'v> {
    fn new(text: Cow<'v, str>) -> Self {
        Self {
            text: Text::new(text),
            lowercase: OnceCell::new(),
            arn_parts: OnceCell::new(),
            number: OnceCell::new(),
            date: OnceCell::new(),
            address: OnceCell::new(),
        }
    }

    pub fn as_str(&self) -> &str {
        self.text.as_str()
    }

    pub fn lowercase(&self, steps: &StepCounter) -> &Text<'static> {
        self.lowercase.get_or_init(|| {
            steps.add_scan(self.as_str());
            Text::new(self.as_str().to_lowercase())
        })
    }

    pub fn arn_parts(&self) -> &[Text<'static>] {
        self.arn_parts.get_or_init(|| self.as_str().splitn(6, ':').map(|part| Text::new(part.to_owned())).collect())
    }

    pub fn number(&self) -> Option<f64> {
        *self.number.get_or_init(|| self.as_str().parse().ok())
    }

    pub fn date(&self) -> Option<OffsetDateTime> {
        *self.date.get_or_init(|| parse_date(self.as_str()))
    }

    pub fn address(&self) -> Option<IpAddr> {
        *self.address.get_or_init(|| self.as_str().parse().ok())
    }
}
