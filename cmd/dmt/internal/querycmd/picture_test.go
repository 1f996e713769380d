package querycmd

import (
	"bytes"
	"errors"
	"fmt"
	"image"
	"image/png"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestRequiredBaseWidth_ParsesStepErrors(t *testing.T) {
	f := func(err error, want window.Width, wanted bool) {
		t.Helper()
		if got, ok := finestBucketWidthFromError(err); ok != wanted || ok && got != want {
			t.Errorf("requiredBaseWidth(%v) = %v, %v, want %v, %v", err, got, ok, want, wanted)
		}
	}
	refused := &client.RefusedError{Field: "step", Reason: window.ReasonRange, Limit: "1m"}
	f(refused, 60, true)
	f(fmt.Errorf("query: %w", refused), 60, true)
	f(nil, 0, false)
	f(client.ErrUnavailable, 0, false)
	f(&client.RefusedError{Field: "step", Reason: window.ReasonTooMany, Limit: "11000"}, 0, false)
	f(&client.RefusedError{Field: "nodes", Reason: window.ReasonRange, Limit: "1m"}, 0, false)
	f(&client.RefusedError{Field: "step", Reason: window.ReasonRange, Limit: "1ms"}, 0, false)
	f(&client.RefusedError{Field: "step", Reason: window.ReasonRange}, 0, false)
}

// An automatically chosen step always fits the plot's width.
func TestPicture_AutoStepAlwaysFits(t *testing.T) {
	for _, width := range []int{plot.MinColumns, Columns, 237, plot.MaxColumns} {
		for seconds := int64(10); seconds < 200*365*86400; seconds = seconds*13/8 + 7 {
			a := &Picture{width: width}
			q := window.Query{Span: window.Span{From: 1795428013, To: 1795428013 + seconds}}
			q.Step = plot.Step(q.Span, window.TenSeconds, a.maxPoints()).Duration()
			if err := a.checkFits(q); err != nil {
				t.Errorf("%d columns, %d s: %v", width, seconds, err)
			}
			q.Step += q.Step * time.Duration(-1) / 2
			if points := plot.Steps(q.Span, window.Width(q.Step/time.Second)); (a.checkFits(q) == nil) != (points <= width-plot.Margin) {
				t.Errorf("%d columns, %d points: %v", width, points, a.checkFits(q))
			}
		}
	}
}

// chart is a Drawing with a title and a label.
type chart struct{ Drawing }

func (chart) SVG(plot.SVGOptions) []byte {
	return []byte(`<svg width="100" height="60"><rect width="100" height="60" fill="#ffffff"/>` +
		`<text x="5" y="20" fill="#1f2328">Title</text><text x="5" y="50" fill="#59636e">Label</text></svg>`)
}

func TestPicture_ReplacesOnlyItsOwnPNG(t *testing.T) {
	p := &Picture{Save: filepath.Join(t.TempDir(), "x.png")}
	draw := func() error { return p.Draw(cli.Streams{Err: io.Discard}, chart{}, plot.TerminalOptions{}, "") }
	if err := errors.Join(draw(), draw()); err != nil {
		t.Fatalf("drawing twice: %v", err)
	}

	for _, colour := range []byte{0xff, 0x80} {
		photo := image.NewRGBA(image.Rect(0, 0, 20, 20))
		for i := range photo.Pix {
			photo.Pix[i] = colour
		}
		var encoded bytes.Buffer
		if err := errors.Join(png.Encode(&encoded, photo), os.WriteFile(p.Save, encoded.Bytes(), 0o600)); err != nil {
			t.Fatal(err)
		}
		if err := draw(); err == nil {
			t.Errorf("Draw replaces a PNG of the colour %x, want an error", colour)
		}
	}
}
