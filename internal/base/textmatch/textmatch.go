// Package textmatch holds all code that reads the text of an error, an alarm or a notice. Everywhere else,
// these carry their facts in types and fields, so that their wording can change. A test in
// internal/testing/style enforces that.
//
// There are two excuses: a prefix that a message repeats from its fields or packages, and a library that offers no type.
package textmatch
