package erasure

import (
	"crypto/sha256"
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

func hashFolded(folded []byte) uint64 {
	sum := sha256.Sum256(folded)
	return binary.BigEndian.Uint64(sum[:])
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
	return word{standIn: standIn, shape: shape, hash: hashFolded(folded)}
}

// find returns the run of the word, if one of the texts has its letters and digits.
func (w *word) find(texts Dictionary) (run string, ok bool) {
	// An escaped character takes one position in a value.
	var positions []int
	width, isEscaped := 0, false
	for _, r := range w.shape {
		if isEscaped = r == '\\' && !isEscaped; isEscaped {
			continue
		}
		if isHidden(r) {
			positions = append(positions, width)
		}
		width++
	}

	var characters []rune
	var folded []byte
	for _, text := range texts {
		characters = characters[:0]
		for _, r := range text {
			characters = append(characters, fold(r))
		}

		for start := 0; start+width <= len(characters); start++ {
			folded = folded[:0]
			for _, p := range positions {
				folded = utf8.AppendRune(folded, characters[start+p])
			}
			if hashFolded(folded) == w.hash {
				return w.fill(folded), true
			}
		}
	}
	return "", false
}

// fill is the inverse of newWord.
func (w *word) fill(folded []byte) string {
	return strings.Map(func(digit rune) rune {
		if !isHidden(digit) {
			return digit
		}
		r, size := utf8.DecodeRune(folded)
		folded = folded[size:]
		for range digit - '0' {
			r = unicode.SimpleFold(r)
		}
		return r
	}, w.shape)
}

// reveal calls put with each word that occurs in the texts, and returns the others.
func (l Words) reveal(texts Dictionary, put func(standIn, run string)) (rest Words) {
	for _, w := range l {
		if run, ok := w.find(texts); ok {
			put(string(w.standIn), run)
		} else {
			rest = append(rest, w)
		}
	}
	return rest
}

var valueEscaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// RevealInSelector undoes HideInSelector for the words that occur in the texts, and returns the others. The selector
// may no longer be canonical.
func (l Words) RevealInSelector(selector string, texts Dictionary) (string, Words) {
	rest := l.reveal(texts, func(standIn, run string) {
		selector = strings.Replace(selector, standIn, valueEscaper.Replace(run), 1)
	})
	return selector, rest
}

// RevealInNodes undoes HideInNodes for the words that occur in the texts, and returns the others.
func (l Words) RevealInNodes(patterns []string, texts Dictionary) ([]string, Words) {
	revealed := slices.Clone(patterns)
	rest := l.reveal(texts, func(standIn, run string) {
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
		b = w.append(b)
	}
	return b
}

func (w *word) append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(w.standIn))
	b = binread.AppendBytes(b, w.shape)
	return binary.BigEndian.AppendUint64(b, w.hash)
}

// EncodedBytes returns the length of the output of Append, without the number of words.
func (l Words) EncodedBytes() (size int) {
	var scratch [64]byte
	for _, w := range l {
		size += len(w.append(scratch[:0]))
	}
	return size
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
