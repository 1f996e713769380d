package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
)

func TestUntil_EndsWithTheInputOrTheContext(t *testing.T) {
	b, err := io.ReadAll(ReaderUntil(t.Context(), strings.NewReader("all of it")))
	if err != nil || string(b) != "all of it" {
		t.Errorf("a whole input gives %q, %v", b, err)
	}

	ctx, stop := context.WithCancel(t.Context())
	in, out := io.Pipe() // the pipe is never closed
	go func() {
		_, _ = io.WriteString(out, "first")
		_, _ = out.Write(nil) // returns at the next read, after "first" has been forwarded
		stop()
	}()
	if b, err = io.ReadAll(ReaderUntil(ctx, in)); !errors.Is(err, context.Canceled) || string(b) != "first" {
		t.Errorf("an input without an end gives %q, %v", b, err)
	}
}

func TestEachLine_DropsInterruptedLine(t *testing.T) {
	var got []string
	in := strings.NewReader("\ufeffa\r\n\n" + strings.Repeat("b", 100) + "\n c \nd")
	take := func(line string, whole bool) { got = append(got, fmt.Sprintf("%.3s %v", line, whole)) }
	err := EachLine(in, 16, take)
	if want := []string{"a true", " true", "bbb false", "c true", "d true"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("EachLine gives %q, %v; want %q", got, err, want)
	}

	// A read error interrupts the last line.
	got = nil
	err = EachLine(io.MultiReader(strings.NewReader("1\n12"), iotest.ErrReader(context.Canceled)), 16, take)
	if want := []string{"1 true"}; !errors.Is(err, context.Canceled) || !slices.Equal(got, want) {
		t.Errorf("EachLine of an input that breaks gives %q, %v; want %q", got, err, want)
	}
}

// A process spends a freeze inside the read, so a check before the read would come too early.
func TestClockCheckingReader_ChecksAfterTheRead(t *testing.T) {
	defer func(f func(any)) { clienthook.CheckClock = f }(clienthook.CheckClock)
	var got []string
	clienthook.CheckClock = func(any) { got = append(got, "check") }
	in := readerFunc(func([]byte) (int, error) {
		got = append(got, "read")
		return 1, io.EOF
	})

	n, err := ClockCheckingReader(in, nil).Read(make([]byte, 1))

	if want := []string{"read", "check"}; n != 1 || err != io.EOF || !slices.Equal(got, want) {
		t.Errorf("Read = %d, %v after %q, want 1, EOF after %q", n, err, got, want)
	}
}
