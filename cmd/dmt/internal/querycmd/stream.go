package querycmd

import (
	"bytes"
	"errors"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/window"
)

// StreamWriter writes an answer that comes in parts. The result is what Output.Write makes
// of the whole answer.
type StreamWriter struct {
	cli.PartWriter
	Coarse CoarseNotes // of the results so far
	behind []byte      // what follows the results as JSON
}

// WriteAll writes all parts, and returns the first, which has no results. If the
// answer is cut short, its end is missing in the output too.
func (w *StreamWriter) WriteAll(parts func(func(window.Answer, error) bool)) (head window.Answer, err error) {
	some := false
	for part, err := range parts {
		switch {
		case errors.Is(err, client.ErrNoData):
			return head, errors.Join(w.end(), err)
		case err != nil:
			return head, err
		case !some:
			some, head = true, part
			err = w.head(head)
		default:
			w.Coarse.Add(part.Results)
			err = w.results(part)
		}
		if err != nil {
			return head, err
		}
	}
	return head, w.end()
}

func (w *StreamWriter) head(a window.Answer) error {
	if w.Output.Format != "json" {
		w.Header(Table(w.Output, a).Header)
		return nil
	}
	b, err := api.MarshalJSON(api.AnswerToProto(a))
	if err != nil {
		return err
	}
	const results = `"results":[` // no text holds it: its quotes would be escaped
	at := bytes.Index(b, []byte(results)) + len(results)
	w.behind = append(b[at:], '\n')
	_, err = w.To.Write(b[:at:at])
	return err
}

func (w *StreamWriter) results(a window.Answer) error {
	if w.Output.Format != "json" {
		return w.Rows(Table(w.Output, a))
	}
	for _, r := range api.AnswerToProto(a).GetResults() {
		if err := w.JSON(r); err != nil {
			return err
		}
	}
	return nil
}

// end writes what follows the last result.
func (w *StreamWriter) end() error {
	if w.Output.Format == "json" {
		_, err := w.To.Write(w.behind)
		return err
	}
	return w.Flush()
}
