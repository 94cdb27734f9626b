//! The built-in blueprints.

/// The blueprints that come with the program, by name.
pub const BUILT_IN: [(&str, &str); 6] = [
    ("aws-small", include_str!("../../../blueprints/aws-small.toml")),
    ("dense", include_str!("../../../blueprints/dense.toml")),
    ("dense-coded", include_str!("../../../blueprints/dense-coded.toml")),
    ("dev", include_str!("../../../blueprints/dev.toml")),
    ("dev-coded", include_str!("../../../blueprints/dev-coded.toml")),
    ("small", include_str!("../../../blueprints/small.toml")),
];

/// The text of a blueprint that comes with the program.
pub fn built_in(name: &str) -> Option<&'static str> {
    BUILT_IN.into_iter().find_map(|(built_in_name, text)| (built_in_name == name).then_some(text))
}
