// Package textmatch holds all code that reads the text of an error, an alarm or a notice. Everywhere else,
// these carry their facts in types and fields, so that their wording can change. A test in
// internal/testing/style enforces that.
//
// There are two excuses, each with a file: older releases, and libraries that offer no type.
package textmatch
