package promql

import (
	"context"
	"regexp"
	"regexp/syntax"
	"strings"

	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/strutil"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
)

// These sizes estimate the memory of parsed expressions.
const (
	tokenBytes   = 300  // a token of an expression, in the syntax tree
	literalBytes = 12   // a byte of a string that needs no compilation, with its copies
	regexpBytes  = 1000 // a regular expression without its instructions

	instructionBytes     = 110 // an instruction of a regular expression, with its copy for the one-pass matcher
	keptInstructionBytes = 50  // the same once that copy has been discarded
	rangeEndBytes        = 8   // an end of a range of characters, in the table of an instruction

	// maxOnePassInstructions is the size from which package regexp discards the copy.
	maxOnePassInstructions = 1000
)

// DeclareParsing declares the memory for holding all of some expressions or selectors in parsed form. It must
// precede the functions that parse them, because a short regular expression may compile to many megabytes.
func DeclareParsing(ctx context.Context, expressions ...string) error {
	memory := querymem.From(ctx)
	keptBytes, passingBytes := 0, 0 // the patterns are compiled one at a time
	need := func(moreBytes int) error {
		return memory.Need(querymem.Patterns, 1, keptBytes+passingBytes+moreBytes)
	}

	largest := 0
	for _, text := range expressions {
		if checkExpressionSize(text) != nil {
			continue // it will not be parsed
		}

		var token parser.Item
		lexer := parser.Lex(text)
		for lexer.NextItem(&token); token.Typ != parser.EOF && token.Typ != parser.ERROR; lexer.NextItem(&token) {
			keptBytes += tokenBytes
			if token.Typ != parser.STRING {
				continue
			}

			// Prometheus turns a list of plain alternatives into a set.
			value, _ := strutil.Unquote(token.Val) // the parser reports an invalid string
			if plain := strings.ReplaceAll(value, "|", ""); regexp.QuoteMeta(plain) == plain {
				keptBytes += literalBytes * len(value)
				continue
			}

			// The estimate may itself parse the pattern.
			if err := need(instructionBytes * len(value)); err != nil {
				return err
			}
			kept, peak := estimateRegexpBytes(value)
			keptBytes += kept
			passingBytes = max(passingBytes, peak-kept)
			largest = max(largest, peak)
		}

		if err := need(0); err != nil {
			return err
		}
	}

	// The compiler's list of instructions grows in steps, which may not reuse each other's memory.
	return memory.CheckPattern(2 * largest)
}

// RegexpBytes estimates the memory of a compiled regular expression.
func RegexpBytes(pattern string) int {
	kept, _ := estimateRegexpBytes(pattern)
	return kept
}

// estimateRegexpBytes returns the memory of a compiled regular expression, and the peak of its compilation.
func estimateRegexpBytes(pattern string) (kept, peak int) {
	kept = regexpBytes + instructionBytes*len(pattern)

	// Only classes and repetitions let the size of a long pattern differ much from that of its text.
	if len(pattern) > 8*maxOnePassInstructions && !strings.ContainsAny(pattern, "[{") && countSlowCharacterClasses(pattern) == 0 {
		return kept, kept
	}
	tree, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return kept, kept
	}

	// The count may be up to three times too high, so only the program shows whether it is short.
	instructions := countRegexpInstructions(tree)
	peak = max(kept, regexpBytes+instructionBytes*instructions)
	if instructions < 3*maxOnePassInstructions {
		if program, err := syntax.Compile(tree.Simplify()); err == nil && len(program.Inst) < maxOnePassInstructions {
			peak += rangeEndBytes * countOnePassRangeEnds(program)
			return peak, peak
		}
	}

	kept = max(kept, regexpBytes+keptInstructionBytes*instructions)
	classBytes := rangeEndBytes * countRangeEnds(tree) // the copies of a class share it
	return kept + classBytes, peak + classBytes
}

func countRangeEnds(re *syntax.Regexp) (n int) {
	if re.Op == syntax.OpCharClass {
		n = len(re.Rune)
	}
	for _, sub := range re.Sub {
		n += countRangeEnds(sub)
	}
	return n
}

// countOnePassRangeEnds bounds the tables of the one-pass matcher. Each instruction has one for the characters that
// may come next. Unless it reads a character itself, these may be all of the program.
func countOnePassRangeEnds(program *syntax.Prog) (n int) {
	all, nonReading := 0, 0
	isCounted := make(map[*rune]bool) // the copies of a class share its array
	isLiteral := make(map[rune]bool)
	for _, inst := range program.Inst {
		n += len(inst.Rune)
		switch {
		case len(inst.Rune) == 0:
			nonReading++
		case len(inst.Rune) == 1:
			isLiteral[inst.Rune[0]] = true
		case !isCounted[&inst.Rune[0]]:
			isCounted[&inst.Rune[0]] = true
			all += len(inst.Rune)
		}
	}
	return n + nonReading*(all+2*len(isLiteral))
}
