//! Validates templates and their definitions.

use std::path::Path;
use std::rc::Rc;

use template::{Context, Definition, Template};

use crate::local::templates::worker;

/// The number of valid templates in a directory, a definition or a source, and the errors.
pub(super) async fn check(path: &Path, is_definition: bool) -> (usize, Vec<String>) {
    let named = |why: String| format!("{}: {why}", path.display());
    let definitions = if path.is_dir() {
        Definition::in_directory(path).unwrap_or_else(|why| vec![Err(named(why.to_string()))])
    } else if is_definition {
        vec![Definition::in_file(path.parent().unwrap_or(path), path).map_err(named)]
    } else {
        vec![Ok(Definition::new(path.to_owned(), "".into()))]
    };

    let context = Rc::new(Context {
        launcher: worker,
        problems: Default::default(),
        foreign: Vec::new(),
    });
    let (count, mut errors) = (definitions.len(), Vec::new());
    for definition in definitions {
        let validated = async {
            let definition = definition?;
            let dest = definition.dest.display().to_string();
            let template = Template::open(definition, &context).await;
            let failed = |why: template::Failure| match dest.as_str() {
                "" => why.to_string(),
                dest => format!("{dest}: {why}"),
            };
            let template = template.map_err(failed)?;
            template.validate().await.map_err(failed)?;
            match dest.is_empty() {
                true => Ok(()),
                false => template.check_destination().map_err(|why| why.to_string()),
            }
        };
        errors.extend(validated.await.err());
    }
    (count - errors.len(), errors)
}
