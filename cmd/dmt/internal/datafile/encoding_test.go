package datafile

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

func decodeText(raw, encoding string) (string, error) {
	var t textReader
	if err := t.decode(strings.NewReader(raw), "f", encoding); err != nil {
		return "", err
	}
	text, err := io.ReadAll(&t)
	return string(text), err
}

func TestDecode_UTF16WithoutAMarkNeedsTheFlag(t *testing.T) {
	for name, order := range map[string]unicode.Endianness{"utf-16le": unicode.LittleEndian, "utf-16be": unicode.BigEndian} {
		for _, text := range []string{"time,value\n1795428000,1\n", "время,значение\n1795428000,1\n", "时间,上\n1795428000,1\n", "5\n"} {
			raw := must(unicode.UTF16(order, unicode.IgnoreBOM).NewEncoder().String(text))
			for _, wrong := range []string{"", "utf-8", "windows-1252"} {
				if _, err := decodeText(raw, wrong); !strings.Contains(fmt.Sprint(err), "--encoding utf-16le") {
					t.Errorf("%q in %s, read as %q: error = %v, want one that names --encoding", text, name, wrong, err)
				}
			}
			if got, err := decodeText(raw, name); got != text || err != nil {
				t.Errorf("%q in %s = %q, %v, want the text", text, name, got, err)
			}
		}
	}
}

// The ID of a load depends on its text, so decoding must not repair anything.
func TestDecode_KeepsOtherBytes(t *testing.T) {
	for _, text := range []string{"", "5", "caf\xe9,1\n", "\x00\x00\x00\x001\n", "1\n\x00\x00\x00\x002\n"} {
		if got, err := decodeText(text, ""); got != text || err != nil {
			t.Errorf("%q = %q, %v, want it unchanged", text, got, err)
		}
		if got, err := decodeText("\ufeff"+text, "windows-1252"); got != text || err != nil {
			t.Errorf("%q after a mark of UTF-8 = %q, %v, want it unchanged", text, got, err)
		}
	}
}
