//! Reduces replies and JSON to facts about their shape.
//!
//! Invariant: a fact contains no value that changes between runs, and no wording of a message. A
//! new field of a map adds facts and changes none.

/// A reply in RESP or in a binary frame, or a JSON value.
#[derive(Debug, Clone)]
pub(super) enum Value {
    Int(i64),
    Text(Vec<u8>),
    /// A value that is its own shape: nil, a status such as `+OK`, or an error code such as `-ERR`.
    Literal(String),
    Array(Vec<Value>),
    /// A push message of RESP3.
    Push(Vec<Value>),
    Map(Vec<(String, Value)>),
    /// A map in RESP2: an array of names and values.
    Pairs(Vec<(String, Value)>),
}

impl Value {
    pub(super) fn text(&self) -> String {
        if let Self::Text(bytes) = self { String::from_utf8_lossy(bytes).into_owned() } else { String::new() }
    }

    /// Groups the elements of a map, in which names and values alternate.
    pub(super) fn fields(elements: &[Self]) -> Vec<(String, Self)> {
        elements.as_chunks::<2>().0.iter().map(|pair| (pair[0].text(), pair[1].clone())).collect()
    }

    pub(super) fn elements(&self) -> &[Self] {
        if let Self::Array(elements) | Self::Push(elements) = self { elements } else { &[] }
    }

    /// Finds the maps in a RESP2 reply. `resp3` is the reply to the same command in RESP3.
    pub(super) fn with_maps_of(&self, resp3: &Self) -> Self {
        match (self, resp3) {
            (Self::Array(elements), Self::Map(models)) if elements.len() % 2 == 0 => {
                let field = |(name, value): (String, Self)| {
                    let model = models.iter().find(|model| model.0 == name).map_or(&value, |model| &model.1);
                    (name, value.with_maps_of(model))
                };
                Self::Pairs(Self::fields(elements).into_iter().map(field).collect())
            }
            (Self::Array(elements), Self::Array(models)) if !models.is_empty() => {
                let pairs = elements.iter().zip(models.iter().cycle());
                Self::Array(pairs.map(|(element, model)| element.with_maps_of(model)).collect())
            }
            _ => self.clone(),
        }
    }

    /// Returns the integers in this value and its nested arrays, in order.
    pub(super) fn integers(&self) -> Vec<i64> {
        if let Self::Int(n) = self {
            vec![*n]
        } else {
            self.elements().iter().flat_map(Self::integers).collect()
        }
    }

    /// Returns the facts of this value. An array of maps may have any length. With `has_lists`, so
    /// may every array whose elements have the same type. Other arrays must keep their length.
    pub(super) fn facts(&self, has_lists: bool) -> Vec<String> {
        let mut facts = Vec::new();
        self.add_facts("", has_lists, &mut facts);
        facts
    }

    fn add_facts(&self, path: &str, has_lists: bool, facts: &mut Vec<String>) {
        let elements = self.elements();
        let is_uniform = elements.windows(2).all(|pair| pair[0].kind() == pair[1].kind());
        let has_maps = matches!(elements.first(), Some(Self::Map(_) | Self::Pairs(_)));
        let is_list = elements.is_empty() || is_uniform && (has_lists || has_maps);
        let mut shape = self.kind().to_owned();
        if !is_list {
            shape += &format!(" [{}]", elements.iter().map(Self::kind).collect::<Vec<_>>().join(", "));
        }
        facts.push(format!("{path} {shape}").trim_start().to_owned());
        for (at, element) in elements.iter().enumerate() {
            if is_list {
                element.add_facts(&format!("{path}[]"), has_lists, facts);
            } else if !matches!(element, Self::Int(_) | Self::Text(_) | Self::Literal(_)) {
                element.add_facts(&format!("{path}[{at}]"), has_lists, facts);
            }
        }
        match self {
            Self::Map(fields) | Self::Pairs(fields) => {
                for (name, value) in fields {
                    value.add_facts(&format!("{path}.{name}"), has_lists, facts);
                }
            }
            Self::Text(bytes) if bytes.ends_with(b"\n") => {
                facts.extend(str::from_utf8(bytes).into_iter().flat_map(report_facts));
            }
            _ => {}
        }
    }

    fn kind(&self) -> &str {
        match self {
            Self::Int(_) => "int",
            Self::Text(_) => "text",
            Self::Literal(literal) => literal,
            Self::Array(_) => "array",
            Self::Push(_) => "push",
            Self::Map(_) => "map",
            Self::Pairs(_) => "pairs",
        }
    }
}

impl From<&serde_json::Value> for Value {
    fn from(json: &serde_json::Value) -> Self {
        use serde_json::Value as Json;
        match json {
            // A figure that a machine cannot measure is null.
            Json::Null | Json::Number(_) => Self::Literal("number or null".to_owned()),
            Json::Bool(_) => Self::Literal("bool".to_owned()),
            Json::String(_) => Self::Text(Vec::new()),
            Json::Array(elements) => Self::Array(elements.iter().map(Self::from).collect()),
            Json::Object(fields) => {
                Self::Map(fields.iter().map(|(name, value)| (name.clone(), value.into())).collect())
            }
        }
    }
}

/// Hexadecimal ids have 16 digits, which may all be decimal ones.
fn is_integer(word: &str) -> bool {
    word.len() < 16 && word.parse::<i64>().is_ok()
}

/// Returns the sections and fields of INFO (`name:value`) and of CLIENT LIST (`name=value …`).
fn report_facts(text: &str) -> Vec<String> {
    let field = |word: &str| {
        let (name, rest) = word.split_at(word.find([':', '='])?);
        Some(format!("field {name}{}{}", &rest[..1], if is_integer(&rest[1..]) { "int" } else { "text" }))
    };
    let sections = text.lines().filter_map(|line| Some(format!("section {}", line.strip_prefix("# ")?)));
    sections.chain(text.split_whitespace().filter_map(field)).collect()
}

/// Returns the shape of a line of inline text. `   ttl: 5` has the shape `>ttl: int`, and
/// `1) 7 1 hello` has the shape `n) int int text`.
pub(super) fn line_shape(line: &str) -> String {
    let depth = (line.len() - line.trim_start().len()) / 3;
    let mut shape: Vec<&str> = Vec::new();
    for word in line.split_whitespace() {
        let is_first = shape.is_empty();
        shape.push(match word {
            _ if is_integer(word) => "int",
            _ if is_first && word.strip_suffix(')').is_some_and(is_integer) => "n)",
            _ if is_first && (word.ends_with(':') || word.starts_with(['+', '-'])) => word,
            "(nil)" => "nil",
            "(empty)" => "empty",
            _ => "text",
        });
        if shape.last() == Some(&"text") || shape[0].starts_with('-') {
            break;
        }
    }
    ">".repeat(depth) + &shape.join(" ")
}
