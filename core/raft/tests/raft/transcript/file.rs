//! Parses, runs and rewrites transcript files, which consist of blocks of commands and their expected output.

use super::command;
use super::world::World;

/// A list of commands and their expected output.
#[derive(Debug)]
struct Block {
    /// The comments and empty lines before the block.
    leading_lines: Vec<String>,
    /// Line number of the first command.
    line: usize,
    commands: Vec<String>,
    output: Vec<String>,
}

/// A parsed transcript file.
#[derive(Debug)]
pub struct Transcript {
    blocks: Vec<Block>,
    trailing_lines: Vec<String>,
}

/// A block whose output differs from the recorded one, or that violates an invariant.
#[derive(Debug)]
pub struct Mismatch {
    pub line: usize,
    pub text: String,
}

impl Transcript {
    pub fn parse(text: &str) -> Self {
        let mut blocks = Vec::new();
        let mut leading_lines = Vec::new();
        let mut lines = text.lines().zip(1..).peekable();
        while let Some((line, number)) = lines.next() {
            if line.is_empty() || line.starts_with('#') {
                leading_lines.push(line.to_owned());
                continue;
            }
            let mut commands = vec![line.to_owned()];
            let mut output = Vec::new();
            // A newly written block may have no `----` line and no output yet.
            while let Some((line, _)) = lines.next_if(|(l, _)| *l != "----" && !l.is_empty()) {
                commands.push(line.to_owned());
            }
            if lines.next_if(|(l, _)| *l == "----").is_some() {
                while let Some((line, _)) = lines.next_if(|(l, _)| !l.is_empty()) {
                    output.push(line.to_owned());
                }
            }
            blocks.push(Block { leading_lines: std::mem::take(&mut leading_lines), line: number, commands, output });
        }
        Self { blocks, trailing_lines: leading_lines }
    }

    /// Runs the blocks and returns the mismatches. Stops after the first block that violates an invariant, but
    /// continues after a block whose output differs. With `update`, replaces the recorded output instead of comparing
    /// it.
    pub fn run(&mut self, world: &mut World, update: bool) -> Vec<Mismatch> {
        let mut mismatches = Vec::new();
        for block in &mut self.blocks {
            let mut printed = Vec::new();
            for line in block.commands.iter().filter(|l| !l.starts_with('#')) {
                command::run(world, line);
                printed.append(&mut world.out);
            }
            if printed.is_empty() {
                printed.push("ok".to_owned());
            }
            let violations = std::mem::take(&mut world.invariants.violations);
            let violated = !violations.is_empty();
            if violated {
                let context = printed.iter().rev().take(30).rev().map(|l| format!("    {l}\n")).collect::<String>();
                let violations = violations.join("\n  VIOLATION: ");
                let text = format!("  {}\n{context}  VIOLATION: {violations}\n", block.commands.join("\n  "));
                mismatches.push(Mismatch { line: block.line, text });
            }
            if update {
                block.output = printed;
            } else if printed != block.output {
                let text = format!("  {}\n{}", block.commands.join("\n  "), diff(&block.output, &printed));
                mismatches.push(Mismatch { line: block.line, text });
            }
            if violated {
                break;
            }
        }
        mismatches
    }

    pub fn print(&self) -> String {
        let mut text = String::new();
        for block in &self.blocks {
            for line in block.leading_lines.iter().chain(&block.commands) {
                text += line;
                text += "\n";
            }
            text += "----\n";
            for line in &block.output {
                text += line;
                text += "\n";
            }
        }
        for line in &self.trailing_lines {
            text += line;
            text += "\n";
        }
        text
    }
}

/// Returns a line diff based on the longest common subsequence.
fn diff(expected: &[String], printed: &[String]) -> String {
    let (n, m) = (expected.len(), printed.len());
    let mut common = vec![vec![0_usize; m + 1]; n + 1];
    for i in (0..n).rev() {
        for j in (0..m).rev() {
            common[i][j] = if expected[i] == printed[j] {
                common[i + 1][j + 1] + 1
            } else {
                common[i + 1][j].max(common[i][j + 1])
            };
        }
    }
    let (mut i, mut j, mut text) = (0, 0, String::new());
    while i < n || j < m {
        if i < n && j < m && expected[i] == printed[j] {
            text += &format!("      {}\n", expected[i]);
            (i, j) = (i + 1, j + 1);
        } else if i < n && (j == m || common[i + 1][j] >= common[i][j + 1]) {
            text += &format!("    - {}\n", expected[i]);
            i += 1;
        } else {
            text += &format!("    + {}\n", printed[j]);
            j += 1;
        }
    }
    text
}
