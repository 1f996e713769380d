package upstream

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"
)

func FuzzDecode(f *testing.F) {
	f.Add(uint16(200), "application/json", `{"status":"success","data":{"result":[]},"warnings":["HUNTER2"],"infos":[]}`)
	f.Add(uint16(200), "", `{"status":"success","warnings":[`+strings.Repeat(`"w",`, 100)+`"w"]}`)
	f.Add(uint16(200), "", `{"status":"success","isPartial":true,"warnings":[`+strings.Repeat(`"w",`, 100)+`"w"]}`)
	f.Add(uint16(422), "", `{"status":"error","errorType":"execution","error":"`+strings.Repeat("ä", 2000)+`"}`)
	f.Add(uint16(302), "http://u:HUNTER2@h/HUNTER2?HUNTER2", "")
	f.Add(uint16(502), "text/plain", "\xff HUNTER2\nmore")
	f.Add(uint16(502), "text/plain", "HUN\xffTER2")
	f.Add(uint16(200), "text/html", "null")
	creds := &credentials{secrets: []string{"HUNTER2"}}
	f.Fuzz(func(t *testing.T, status uint16, header, body string) {
		res, err := decodeResponse(int(status), http.Header{"Content-Type": {header}, "Location": {header}}, []byte(body), creds.redactSecrets)
		texts := slices.Concat(res.Warnings, res.Infos)
		if err != nil {
			e := err.(*Error)
			if kind := fmt.Sprint(e.Status, " ", e.Type); !slices.Contains([]string{"400 bad_data", "422 execution", "503 timeout", "503 unavailable"}, kind) {
				t.Errorf("decode fails with %s", kind)
			}
			texts = append(texts, e.Message)
		} else if status != http.StatusOK || !json.Valid(res.Data) || len(texts) > 2*maxNotes {
			t.Errorf("decode of status %d = %s", status, res)
		}
		for _, text := range texts {
			if text == "" || len(text) > 2*maxMessageBytes || !utf8.ValidString(text) || strings.Contains(text, "HUNTER2") {
				t.Errorf("decode returns the text %q", text)
			}
		}
	})
}
