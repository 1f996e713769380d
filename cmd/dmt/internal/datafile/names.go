package datafile

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/distributed-median-tracker/dmt/internal/base/units"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

func isPunctuation(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }

// canonicalName normalises a column name for comparison: "Response Time (ms)" becomes responsetime.
// It converts the name to lower case and removes punctuation. It also drops a final "UTC", "GMT" or
// common unit, such as ms or kB.
func canonicalName(name string) string {
	words := strings.FieldsFunc(strings.ToLower(name), isPunctuation)
	if last := len(words) - 1; last > 0 && (units.IsTypical(words[last]) || words[last] == "utc" || words[last] == "gmt") {
		words = words[:last]
	}
	return strings.Join(words, "")
}

// lettersAndDigits converts a name to lower case, and removes spaces and punctuation.
func lettersAndDigits(name string) string {
	return strings.Join(strings.FieldsFunc(strings.ToLower(name), isPunctuation), "")
}

// flagMatchesName reports whether a flag's value may refer to a column name. Case, spaces and
// punctuation do not matter, and the flag may omit the name's unit.
func flagMatchesName(requested, name string) bool {
	if !strings.ContainsFunc(requested, unicode.IsLetter) {
		return requested == name // the column number 12 must not match the cell 1.2
	}
	key := lettersAndDigits(requested)
	return key == lettersAndDigits(name) || key == canonicalName(name)
}

// nameWithoutUnitOrZone converts a column name to lower case, and removes punctuation, bracketed
// text and any unit or time zone. For example, "Duration (min)" and durationMs both become
// duration.
func nameWithoutUnitOrZone(name string) string {
	unit, zone := unitInName(name).Known, zoneInName(name)
	words := units.SplitWords(bracketedTextPattern().ReplaceAllString(name, " "))
	words = slices.DeleteFunc(words, func(word string) bool { return word == unit || word == zone || word == "in" && unit != "" })
	return strings.ToLower(strings.Join(words, ""))
}

// Limits on the number and the length of the names or values that a message quotes from a file.
const (
	maxListedItems      = 20
	maxListedItemLength = 40
)

// quoteList quotes and joins texts from a file, truncating them to keep the message short.
func quoteList(texts []string) string { return formatList(texts, quoteTruncated) }

func formatList[T string | int](items []T, format func(T) string) string {
	var parts []string
	for _, item := range items[:min(len(items), maxListedItems)] {
		parts = append(parts, format(item))
	}
	if len(items) > maxListedItems {
		return fmt.Sprintf("%s and %d more", strings.Join(parts, ", "), len(items)-maxListedItems)
	}
	return strings.Join(parts, ", ")
}

func quoteTruncated(text string) string {
	return strconv.Quote(intake.Shorten(strings.TrimSpace(text), maxListedItemLength))
}
