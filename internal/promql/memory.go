package promql

import (
	"context"
	"regexp"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/strutil"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
)

// These sizes estimate the memory of an expression for package querymem. Those of the engine are in engine_memory.go.
const (
	stepBytes          = 200 // a step of a sketch query: its windows, and the summaries of one series
	scannedSeriesBytes = 360 // without its labels and numbers
	gapBytes           = 100
	liveSpanBytes      = 32
	groupEdgesBytes    = 100 // an entry of groupEdges, without its labels and edges
	seriesBytes        = 140 // a series in a growing list, without its labels and points

	// decodingFactor is the ratio of the memory for decoding a response of the upstream to its size.
	decodingFactor = 8

	tokenBytes       = 300  // a token of an expression, in the syntax tree
	literalBytes     = 12   // a byte of a string that needs no compilation, with its copies
	regexpBytes      = 1000 // a regular expression without its instructions
	instructionBytes = 110  // an instruction of a regular expression, while it is compiled
)

// hold declares further memory for the numbers and series of the expression.
func (v *evaluation) hold(bytes int) error {
	v.heldBytes += bytes
	return v.memory.Need(querymem.Points, 1, v.heldBytes)
}

// appendSeries appends a computed series to a list, and declares its memory.
func (v *evaluation) appendSeries(list *[]prom.Series, l labels.Labels, points []prom.FPoint) error {
	s := prom.Series{Metric: l, Floats: points}
	*list = append(*list, s)
	return v.hold(sizeOfSeries(s))
}

func sizeOfSeries(s prom.Series) int {
	return seriesBytes + int(s.Metric.ByteSize()) + cap(s.Floats)*enginePointBytes
}

// DeclareParsing declares the memory for holding all of some expressions or selectors in parsed form. It must
// precede the functions that parse them, because a short regular expression may compile to many megabytes.
func DeclareParsing(ctx context.Context, expressions ...string) error {
	size, largest := 0, 0
	for _, text := range expressions {
		if checkExpressionSize(text) != nil {
			continue // it will not be parsed
		}

		var token parser.Item
		lexer := parser.Lex(text)
		for lexer.NextItem(&token); token.Typ != parser.EOF && token.Typ != parser.ERROR; lexer.NextItem(&token) {
			size += tokenBytes
			if token.Typ == parser.STRING {
				value, _ := strutil.Unquote(token.Val) // the parser reports an invalid string
				bytes := patternBytes(value)
				size += bytes
				largest = max(largest, bytes)
			}
		}
		if err := querymem.From(ctx).Need(querymem.Patterns, 1, size); err != nil {
			return err
		}
	}

	// The compiler's list of instructions grows in steps, which may not reuse each other's memory.
	return querymem.From(ctx).CheckPattern(2 * largest)
}

// patternBytes estimates the memory of a string that may be a regular expression.
func patternBytes(text string) int {
	// Prometheus turns a list of plain alternatives into a set.
	if plain := strings.ReplaceAll(text, "|", ""); regexp.QuoteMeta(plain) == plain {
		return literalBytes * len(text)
	}
	return RegexpBytes(text)
}

// RegexpBytes estimates the memory of a compiled regular expression.
func RegexpBytes(pattern string) int {
	return regexpBytes + instructionBytes*max(len(pattern), regexpRepetitionCost(pattern))
}
