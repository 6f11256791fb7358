//! Adds the checks of [`strict`](super::strict) to a compiled template, because MiniJinja has no hooks in its
//! operators and conditions. The checks are filters whose names a template cannot spell.

use std::fmt::Debug;

use minijinja::Value;
use minijinja::machinery::ast::CompareOpKind;
use minijinja::machinery::{Instruction, Instructions};

use super::strict::{CONDITION, ITEM, NOTE, NUMBER, PRESENT, PRINTABLE};

/// Variables that hold the operands above the one that is checked.
const SPARE: [&str; 3] = ["<1>", "<2>", "<3>"];

/// With `names_values`, it also notes which expression was undefined or null, which is slower.
pub(super) fn checked<'a>(old: &Instructions<'a>, names_values: bool) -> Instructions<'a> {
    let mut new = Instructions::new(old.name(), old.source());
    let (mut starts, mut path) = (Vec::new(), Path::default());
    for (index, instruction) in (0..).map_while(|index| Some((index, old.get(index)?))) {
        starts.push(new.len() as u32);
        let mut all = expansion(instruction);
        if let Some(name) = names_values.then(|| path.after(instruction)).flatten() {
            all.extend([Instruction::LoadConst(name.into()), filter(NOTE, 2)]);
        }
        let line = old.get_line(index).unwrap_or(1) as u16;
        for one in all {
            new.add_with_line(one, line);
        }
    }
    starts.push(new.len() as u32);

    for index in 0..new.len() as u32 {
        if let Some(
            Instruction::Iterate(target)
            | Instruction::Jump(target)
            | Instruction::JumpIfFalse(target)
            | Instruction::JumpIfFalseOrPop(target)
            | Instruction::JumpIfTrueOrPop(target)
            | Instruction::BuildMacro(_, target, _),
        ) = new.get_mut(index)
        {
            *target = starts[*target as usize];
        }
    }
    new
}

fn filter(name: &'static str, arguments: u16) -> Instruction<'static> {
    Instruction::ApplyFilter(name, Some(arguments), !0)
}

fn test(name: &'static str) -> Instruction<'static> {
    Instruction::PerformTest(name, Some(2), !0)
}

fn expansion<'a>(instruction: &Instruction<'a>) -> Vec<Instruction<'a>> {
    use Instruction::*;

    let own = instruction.clone();
    let both = |check, own| vec![filter(check, 1), Swap, filter(check, 1), Swap, own];
    match instruction {
        Eq => vec![test("==")],
        Ne => vec![test("!=")],
        Lt => vec![test("<")],
        Lte => vec![test("<=")],
        Gt => vec![test(">")],
        Gte => vec![test(">=")],
        In => vec![test("in")],
        CompareAndPreserve(operator) => {
            let (name, is_negated) = comparison(operator);
            let mut all = vec![DupTop, StoreLocal(SPARE[0]), test(name)];
            all.extend(is_negated.then_some(Not));
            all.extend([Lookup(SPARE[0]), Swap]);
            all
        }
        GetItem => vec![filter(ITEM, 2)],
        StringConcat => both(PRINTABLE, own),
        Add => both(PRESENT, own),
        Sub | Mul | Div | IntDiv | Rem | Pow => both(NUMBER, own),
        Neg => vec![filter(NUMBER, 1), own],
        PushLoop(_) | UnpackList(_) => vec![filter(PRESENT, 1), own],
        Not | JumpIfFalse(_) | JumpIfFalseOrPop(_) => vec![filter(CONDITION, 1), own],
        Slice => {
            let mut all = Vec::from(SPARE.map(StoreLocal));
            all.push(filter(PRESENT, 1));
            all.extend(SPARE.into_iter().rev().map(Lookup));
            all.push(own);
            all
        }

        // Without a wildcard, a new instruction fails the build. Decide whether it needs a check,
        // and whether `checked` must move its jump target.
        EmitRaw(_) | Emit | StoreLocal(_) | Lookup(_) | GetAttr(_) | SetAttr(_) | LoadConst(_)
        | BuildMap(_) | BuildKwargs(_) | MergeKwargs(_) | BuildList(_) | UnpackLists(_)
        | ApplyFilter(..) | PerformTest(..) | CallFunction(..) | CallMethod(..) | CallObject(_)
        | PushWith | Iterate(_) | PushDidNotIterate | PopFrame | PopLoopFrame | Jump(_)
        | JumpIfTrueOrPop(_) | PushAutoEscape | PopAutoEscape | BeginCapture(_) | EndCapture
        | DupTop | DiscardTop | Swap | FastSuper | FastRecurse | CallBlock(_) | LoadBlocks
        | Include(_) | ExportLocals | BuildMacro(..) | Return | IsUndefined | Enclose(_)
        | GetClosure => vec![own],
    }
}

/// The test for an operator in a chain of comparisons, and whether its result is negated.
///
/// MiniJinja does not export the operator's type. Its twin in the syntax tree has the same names,
/// and matching that one makes a new operator fail the build.
fn comparison(operator: &impl Debug) -> (&'static str, bool) {
    use CompareOpKind::*;

    let name = format!("{operator:?}");
    let mut kinds = [Eq, Ne, Lt, Lte, Gt, Gte, In, NotIn].into_iter();
    let kind = kinds.find(|kind| format!("{kind:?}") == name);
    match kind.expect("each operator has a twin in the syntax tree") {
        Eq => ("==", false),
        Ne => ("!=", false),
        Lt => ("<", false),
        Lte => ("<=", false),
        Gt => (">", false),
        Gte => (">=", false),
        In => ("in", false),
        NotIn => ("in", true),
    }
}

/// Spells the expression on top of the stack, such as `i.metadata.zone`, for messages.
#[derive(Default)]
struct Path {
    text: String,
    /// A constant above it.
    index: Option<Value>,
}

impl Path {
    /// `None`: the instruction yields no value that can be missing.
    fn after(&mut self, instruction: &Instruction<'_>) -> Option<String> {
        let (text, index) = (std::mem::take(&mut self.text), self.index.take());
        self.text = match (instruction, index) {
            (Instruction::LoadConst(index), None) => {
                (self.text, self.index) = (text, Some(index.clone()));
                return None;
            }
            (Instruction::Lookup(name), _) => (*name).to_owned(),
            (Instruction::GetAttr(name), None) => format!("{text}.{name}"),
            (Instruction::GetItem, Some(index)) => format!("{text}[{index:?}]"),
            (Instruction::GetItem, None) => format!("[{text}]"),
            (Instruction::CallFunction(name, _), Some(last)) => format!("{name}(… {last:?})"),
            (Instruction::CallFunction(name, _) | Instruction::CallMethod(name, _), _) => {
                format!("{name}(…)")
            }
            (Instruction::ApplyFilter(name, Some(1), _), None) => format!("({text} | {name})"),
            (Instruction::ApplyFilter(name, ..), _) => format!("(… | {name})"),
            // Only messages depend on this, and no check does.
            _ => return None,
        };
        Some(self.text.clone())
    }
}
