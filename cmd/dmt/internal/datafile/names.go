package datafile

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/distributed-median-tracker/dmt/internal/intake"
)

// splitWords splits a name at punctuation and where lower case turns to upper case.
func splitWords(name string) []string {
	var b strings.Builder
	previous := ' '
	for _, r := range name {
		if unicode.IsUpper(r) && unicode.IsLower(previous) && r != 'B' { // but not kB or MiB
			b.WriteByte(' ')
		}
		b.WriteRune(r)
		previous = r
	}
	return strings.FieldsFunc(b.String(), isPunctuation)
}

func isPunctuation(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }

// plainName returns a name in lower case, without punctuation and without a basic unit or
// "UTC" at its end: "Response Time (ms)" becomes responsetime.
func plainName(name string) string {
	words := strings.FieldsFunc(strings.ToLower(name), isPunctuation)
	if last := len(words) - 1; last > 0 && (isBasicUnit(words[last]) || words[last] == "utc" || words[last] == "gmt") {
		words = words[:last]
	}
	return strings.Join(words, "")
}

// stemName is plainName without any brackets, unit or zone: "Duration (min)" and durationMs
// both become duration.
func stemName(name string) string {
	unit, zone := unitInName(name).known, zoneInName(name)
	words := splitWords(bracketed.ReplaceAllString(name, " "))
	words = slices.DeleteFunc(words, func(word string) bool { return word == unit || word == zone || word == "in" && unit != "" })
	return strings.ToLower(strings.Join(words, ""))
}

// Bounds of the names and values from a file that a message lists.
const (
	maxListed     = 20
	maxListedText = 40
)

// list formats texts from a file for a message of bounded length.
func list(texts []string) string { return listWith(texts, quoteShort) }

func listWith[T string | int](items []T, format func(T) string) string {
	var parts []string
	for _, item := range items[:min(len(items), maxListed)] {
		parts = append(parts, format(item))
	}
	if len(items) > maxListed {
		return fmt.Sprintf("%s and %d more", strings.Join(parts, ", "), len(items)-maxListed)
	}
	return strings.Join(parts, ", ")
}

func quoteShort(text string) string {
	return strconv.Quote(intake.Shorten(strings.TrimSpace(text), maxListedText))
}
