package querycmd

import (
	"bytes"
	"errors"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/window"
)

// StreamWriter writes a query result that arrives in parts. Its output equals that of Output.Write
// for the whole result.
type StreamWriter struct {
	cli.PartWriter
	Table      func(window.Answer) cli.Table // lays out one part
	Coarse     CoarseNotes                   // notes for the results written so far
	jsonSuffix []byte                        // JSON text that follows the list of results
}

// WriteAll writes all parts of a streamed query result. It returns the first part, which has the
// metadata but no results. If the stream fails, the output is left incomplete, such as JSON without its closing brackets.
func (w *StreamWriter) WriteAll(parts func(func(window.Answer, error) bool)) (head window.Answer, err error) {
	started := false
	for part, err := range parts {
		switch {
		case errors.Is(err, client.ErrNoData):
			return head, errors.Join(w.writeEnd(), err)
		case err != nil:
			return head, err
		case !started:
			started, head = true, part
			err = w.writeHeader(head)
		default:
			w.Coarse.Add(part.Results)
			err = w.writeResults(part)
		}
		if err != nil {
			return head, err
		}
	}
	return head, w.writeEnd()
}

func (w *StreamWriter) writeHeader(a window.Answer) error {
	if w.Output.Format != "json" {
		w.Header(w.Table(a).Header)
		return nil
	}
	b, err := api.MarshalJSON(api.AnswerToProto(a))
	if err != nil {
		return err
	}
	// Split the JSON at the start of the result list. This text cannot occur inside a JSON string,
	// where its quotes would be escaped.
	const results = `"results":[`
	at := bytes.Index(b, []byte(results)) + len(results)
	w.jsonSuffix = append(b[at:], '\n')
	_, err = w.To.Write(b[:at:at])
	return err
}

func (w *StreamWriter) writeResults(a window.Answer) error {
	if w.Output.Format != "json" {
		return w.Rows(w.Table(a))
	}
	for _, r := range api.AnswerToProto(a).GetResults() {
		if err := w.JSON(r); err != nil {
			return err
		}
	}
	return nil
}

// writeEnd writes the output that follows the last result.
func (w *StreamWriter) writeEnd() error {
	if w.Output.Format == "json" {
		_, err := w.To.Write(w.jsonSuffix)
		return err
	}
	return w.Flush()
}
