package datafile

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"
)

// FuzzParseObject checks that a line is accepted exactly if encoding/json finds an object in it.
func FuzzParseObject(f *testing.F) {
	for _, line := range []string{
		`{"a":[1,-0.5e+3,true,null,{"b":"\u00e4\n"}]}`, `{"a":01}`, `{"a":1,}`, `{"a":"\x"}`, `{"a":1} x`, `{"a":-}`, "{\"a\":\"\t\"}", `[1]`, ``,
		`{"a":` + strings.Repeat("[", maxJSONDepth) + strings.Repeat("]", maxJSONDepth) + "}",
	} {
		f.Add(line)
	}

	f.Fuzz(func(t *testing.T, line string) {
		_, err := parseObject(line)
		text := strings.TrimPrefix(line, "\ufeff")
		want := utf8.ValidString(text) && json.Valid([]byte(text)) && strings.TrimSpace(text)[0] == '{'
		if (err == nil) != want {
			t.Errorf("parseObject(%.100q) = %v, want success: %v", line, err, want)
		}
	})
}
