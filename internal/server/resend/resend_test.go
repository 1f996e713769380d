package resend

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"testing"
)

// describer responds with the status "plain", "compressed" or "received".
type describer struct{ message []byte }

func (d describer) Do(r *http.Request) (*http.Response, error) {
	body, err := io.ReadAll(r.Body)
	res := &http.Response{Status: string(body), Body: http.NoBody}
	if r.Header.Get("Content-Encoding") == "" && bytes.Equal(body, d.message) {
		res.Status = "plain"
	} else if z, err := gzip.NewReader(bytes.NewReader(body)); err == nil {
		if content, err := io.ReadAll(z); err == nil && bytes.Equal(content, d.message) {
			res.Status = "compressed"
		}
	}
	return res, err
}

func TestClient_ChoosesTheBody(t *testing.T) {
	received := []byte("received")
	for _, c := range []struct {
		messageBytes int
		body         Body
		want         string
	}{
		{1732, Body{}, "plain"},
		{1732, Body{SizeBytes: 1600}, "plain"},
		{1732, Body{SizeBytes: 1599}, "compressed"},
		{1732, Body{SizeBytes: 8, Gzip: received, Procedure: "/Add"}, "received"},
		{1732, Body{SizeBytes: 8, Gzip: received, Procedure: "/Other"}, "compressed"},
		{1732, Body{SizeBytes: 8, Gzip: received, Procedure: "/Add", IsJSON: true}, "compressed"},
		{511, Body{SizeBytes: 8}, "plain"},
		{512, Body{SizeBytes: 8}, "compressed"},
	} {
		message := make([]byte, c.messageBytes)
		r, err := http.NewRequestWithContext(NewContext(t.Context(), c.body), http.MethodPost, "/member/Add", bytes.NewReader(message))
		if err != nil {
			t.Fatal(err)
		}

		res, err := Client{describer{message}}.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.Status != c.want {
			t.Errorf("Do of %d bytes with %+v sent %.20q, want %s", c.messageBytes, c.body, res.Status, c.want)
		}
	}
}
