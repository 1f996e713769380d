package otlp

import (
	"bytes"
	"encoding/json"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

// The protobuf library rejects a whole request for one string that is not valid UTF-8, and a cumulative sender repeats
// that string in every later export. So a request that fails to decode is read again, with such strings repaired like
// label values. A text has the same result in both encodings.

// repairText returns text unchanged if it is valid UTF-8. It charges a repaired text to memory.
func repairText(text []byte, memory *intake.MemoryEstimate) (string, error) {
	if utf8.Valid(text) {
		return string(text), nil
	}

	repaired := intake.RepairLabelValue(string(text))
	return repaired, memory.Add(int64(len(repaired)))
}

// unmarshalRepairing merges the protobuf encoding b into m, and repairs its strings. b must have passed
// estimateDecodedSize, which checks its framing and depth.
func unmarshalRepairing(b []byte, m protoreflect.Message, memory *intake.MemoryEstimate) error {
	for len(b) > 0 {
		number, wireType, size := protowire.ConsumeField(b)
		encoded := b[:size]
		b = b[size:]

		f := m.Descriptor().Fields().ByNumber(number)
		if f == nil || wireType != protowire.BytesType || f.Kind() != protoreflect.StringKind && f.Message() == nil {
			if err := (proto.UnmarshalOptions{Merge: true, DiscardUnknown: true}).Unmarshal(encoded, m.Interface()); err != nil {
				return err
			}
			continue
		}

		var err error
		var text string
		content := contentOfField(encoded)
		switch {
		case f.Message() != nil && f.IsList():
			err = unmarshalRepairing(content, m.Mutable(f).List().AppendMutable().Message(), memory)
		case f.Message() != nil:
			err = unmarshalRepairing(content, m.Mutable(f).Message(), memory)
		case f.IsList():
			text, err = repairText(content, memory)
			m.Mutable(f).List().Append(protoreflect.ValueOfString(text))
		default:
			text, err = repairText(content, memory)
			m.Set(f, protoreflect.ValueOfString(text))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// repairJSON returns a copy of body with its strings repaired. It also escapes their control characters. Other faults
// are left for the decoder to report.
func repairJSON(body []byte, memory *intake.MemoryEstimate) ([]byte, error) {
	if err := memory.Add(int64(len(body))); err != nil {
		return nil, err
	}

	repaired := make([]byte, 0, len(body))
	var text []byte
	for {
		start := bytes.IndexByte(body, '"')
		if start < 0 {
			return append(repaired, body...), nil
		}
		repaired = append(repaired, body[:start]...)
		body = body[start:]

		var size int
		if text, size = unquoteJSON(text[:0], body); size == 0 {
			return append(repaired, body...), nil
		}
		literal := body[:size]
		body = body[size:]

		if !utf8.Valid(text) || !json.Valid(literal) {
			valid, err := repairText(text, memory)
			if err != nil {
				return nil, err
			}
			literal = mustMarshalJSON(valid)
			if err := memory.Add(int64(len(literal))); err != nil {
				return nil, err
			}
		}
		repaired = append(repaired, literal...)
	}
}

// unquoteJSON appends the content of the JSON string at the start of b to text. It also returns the size of that
// string, or 0 if it has no end or an unknown escape.
func unquoteJSON(text, b []byte) (_ []byte, size int) {
	const escapes, escaped = `"\/bfnrt`, "\"\\/\b\f\n\r\t"

	for i := 1; i < len(b); {
		if b[i] == '"' {
			return text, i + 1
		}
		if b[i] != '\\' {
			text = append(text, b[i])
			i++
			continue
		}

		unit, isUnit := parseUnicodeEscape(b[i:])
		if !isUnit {
			if i+1 == len(b) || strings.IndexByte(escapes, b[i+1]) < 0 {
				break
			}
			text = append(text, escaped[strings.IndexByte(escapes, b[i+1])])
			i += 2
			continue
		}

		i += unicodeEscapeBytes
		next, _ := parseUnicodeEscape(b[i:])
		switch pair := utf16.DecodeRune(unit, next); {
		case pair != utf8.RuneError:
			text = utf8.AppendRune(text, pair)
			i += unicodeEscapeBytes
		case utf16.IsSurrogate(unit):
			// Half a pair gets the three bytes that the pattern of UTF-8 gives it, which are invalid.
			text = append(text, 0xe0|byte(unit>>12), 0x80|byte(unit>>6)&0x3f, 0x80|byte(unit)&0x3f)
		default:
			text = utf8.AppendRune(text, unit)
		}
	}
	return text, 0
}

const unicodeEscapeBytes = len(`\u0000`)

// parseUnicodeEscape returns the UTF-16 code unit with whose escape b begins.
func parseUnicodeEscape(b []byte) (unit rune, ok bool) {
	if len(b) < unicodeEscapeBytes || !bytes.HasPrefix(b, []byte(`\u`)) {
		return 0, false
	}

	n, err := strconv.ParseUint(string(b[2:unicodeEscapeBytes]), 16, 16)
	return rune(n), err == nil
}
