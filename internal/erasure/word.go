package erasure

import (
	"encoding/binary"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// Words lists the runs of literal characters that have been taken out of some patterns. Each has left a stand-in
// there, which is a character that values hardly ever contain.
//
// A word that occurs in a value can be recovered from it, by hashing each part of the value. Any other word cannot
// match that value, and neither can its stand-in. So after a reveal, the patterns match a value if the originals did.
type Words []word

type word struct {
	standIn rune
	// shape is the run as it was written, with a digit in place of each letter and digit. The digit gives the case, as
	// the number of steps of unicode.SimpleFold from the folded character.
	shape string
	// hash has 64 bits of the SHA-256 of the folded letters and digits. A pattern may ignore their case.
	hash uint64
}

func isHidden(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }

// fold returns the smallest character that equals r if case is ignored.
func fold(r rune) rune {
	smallest := r
	for other := unicode.SimpleFold(r); other != r; other = unicode.SimpleFold(other) {
		smallest = min(smallest, other)
	}
	return smallest
}

func newWord(standIn rune, run string) word {
	var folded []byte
	shape := strings.Map(func(r rune) rune {
		if !isHidden(r) {
			return r
		}
		folded = utf8.AppendRune(folded, fold(r))

		digit := '0'
		for other := fold(r); other != r; other = unicode.SimpleFold(other) {
			digit++
		}
		return digit
	}, run)
	return word{standIn: standIn, shape: shape, hash: Hash(string(folded))}
}

// The characters of a mask, which is the part of a shape that determines where a word can match. Any other character
// stands for itself.
const (
	maskHidden = '0'
	maskAny    = '.'
)

// mask returns one character for each position that the word takes in a value.
func (w *word) mask() string {
	isEscaped := false
	return strings.Map(func(r rune) rune {
		switch isEscaped = r == '\\' && !isEscaped; {
		case isEscaped:
			return -1
		case isHidden(r):
			return maskHidden
		}
		return fold(r)
	}, w.shape)
}

// Occurrences holds the words that were found in some texts, by their hash.
type Occurrences map[uint64]occurrence

type occurrence struct {
	letters string // folded, with the digits
	texts   []string
}

// Find returns the words that occur in the texts. Its cost grows with the number of distinct masks, and
// not with that of the words.
func (l Words) Find(texts Dictionary) Occurrences {
	if len(l) == 0 {
		return nil
	}
	masks := make(map[string][]rune)
	isWanted := make(map[uint64]bool)
	for _, w := range l {
		masks[w.mask()] = []rune(w.mask())
		isWanted[w.hash] = true
	}

	found := make(Occurrences)
	var letters []byte
	for _, text := range texts {
		folded := []rune(strings.Map(fold, text))
		for _, mask := range masks {
			for start := range len(folded) - len(mask) + 1 {
				if letters = appendMasked(letters[:0], folded[start:], mask); len(letters) == 0 {
					continue
				}
				if hash := Hash(string(letters)); isWanted[hash] {
					found[hash] = occurrence{string(letters), append(found[hash].texts, text)}
				}
			}
		}
	}
	return found
}

// appendMasked appends the hidden characters at the start of a text. It returns an empty slice if the mask does not fit.
func appendMasked(b []byte, text, mask []rune) []byte {
	for i, want := range mask {
		switch {
		case want == maskHidden:
			b = utf8.AppendRune(b, text[i])
		case want != maskAny && want != text[i]:
			return b[:0]
		}
	}
	return b
}

// fill is the inverse of newWord.
func (w *word) fill(folded string) string {
	return strings.Map(func(digit rune) rune {
		if !isHidden(digit) {
			return digit
		}
		r, size := utf8.DecodeRuneInString(folded)
		folded = folded[size:]
		for range digit - '0' {
			r = unicode.SimpleFold(r)
		}
		return r
	}, w.shape)
}

// reveal calls put with each word that was found, and returns the others.
func (l Words) reveal(found Occurrences, put func(standIn, run string)) (rest Words) {
	for _, w := range l {
		if o, ok := found[w.hash]; ok {
			put(string(w.standIn), w.fill(o.letters))
		} else {
			rest = append(rest, w)
		}
	}
	return rest
}

var valueEscaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// RevealInSelector undoes HideInSelector for the words that were found, and returns the others. The selector
// may no longer be canonical.
func (l Words) RevealInSelector(selector string, found Occurrences) (string, Words) {
	rest := l.reveal(found, func(standIn, run string) {
		selector = strings.Replace(selector, standIn, valueEscaper.Replace(run), 1)
	})
	return selector, rest
}

// RevealInNodes undoes HideInNodes for the words that were found, and returns the others.
func (l Words) RevealInNodes(patterns []string, found Occurrences) ([]string, Words) {
	revealed := slices.Clone(patterns)
	rest := l.reveal(found, func(standIn, run string) {
		for i := range revealed {
			revealed[i] = strings.Replace(revealed[i], standIn, run, 1)
		}
	})
	return revealed, rest
}

// Append appends
//
//	uvarint words . per word: uvarint stand-in . uvarint length . shape . hash (8 bytes, big-endian)
func (l Words) Append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(l)))
	for _, w := range l {
		b = binary.AppendUvarint(b, uint64(w.standIn))
		b = binread.AppendBytes(b, w.shape)
		b = binary.BigEndian.AppendUint64(b, w.hash)
	}
	return b
}

// ReadWords decodes the output of Append.
func ReadWords(r *binread.Reader) (l Words) {
	for n := r.Number("words", uint64(len(r.Rest))); n > 0 && r.Err == nil; n-- {
		l = append(l, word{
			standIn: rune(r.Number("stand-in", unicode.MaxRune)),
			shape:   string(r.Bytes("shape", max(window.MaxPatternBytes, window.MaxGlobBytes))),
			hash:    r.Uint64("hash of a word"),
		})
	}
	return l
}
