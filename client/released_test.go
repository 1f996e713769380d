package client_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/memnet"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// What a released build has written opens whole, and is answered as it was then. See
// testdata/released/make.sh.
func TestReleased_OpensWhole(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := unpack(t, "f6bf85f.tar.gz")
		text, err := os.ReadFile(filepath.Join(dir, "time"))
		if err != nil {
			t.Fatal(err)
		}
		written, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Until(time.Unix(written, 0)))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		// It was killed at work. What was acknowledged last is in its log only.
		addr := serveAt(t, filepath.Join(dir, "member"), time.Unix(written, 0))
		sameAnswers(t, addr, filepath.Join(dir, "member.answers"))

		spooled, err := client.New([]string{addr}, client.Options{Spool: filepath.Join(dir, "spool"), HTTPClient: inMemoryHTTP()})
		if err != nil {
			t.Fatal(err)
		}
		if err := spooled.Close(ctx); err != nil {
			t.Errorf("ship what is in the spool: %v", err)
		}
		c := at(t, addr)
		if a, err := c.Query(ctx, window.Query{Metric: "spooled"}); err != nil || a.Count() != 3 {
			t.Errorf("of the spool %+v, %v is counted, want 3 values", a, err)
		}

		restored := filepath.Join(dir, "restored")
		if _, err := raftfsm.Restore(ctx, filepath.Join(dir, "backup.db"), restored, raftfsm.RestoreOptions{}); err != nil {
			t.Fatal(err)
		}
		sameAnswers(t, serveAt(t, restored, time.Unix(written, 0)), filepath.Join(dir, "backup.answers"))
	})
}

// The member was stopped when it had a configuration, and its cluster no name yet.
func TestReleased_UnformedMemberStarts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		addr := serveAt(t, filepath.Join(unpack(t, "f6bf85f-unformed.tar.gz"), "member"), time.Now())
		c := at(t, addr)
		if n, err := c.AddValues(t.Context(), "m", "n", []int64{1, 2}, nil, ""); err != nil || n != 2 {
			t.Errorf("AddValues = %d, %v", n, err)
		}
	})
}

// serveAt runs the member of a directory, by a clock that begins at now.
func serveAt(t *testing.T, dir string, now time.Time) (addr string) {
	t.Helper()
	began := time.Now()
	l, err := memnet.Shared.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s, err := server.Start(t.Context(), server.Options{Listener: l, Dial: memnet.Shared.Dial, Raft: raftfsm.Options{
		Dir: dir, MinFreeDisk: -1, Now: func() time.Time { return now.Add(time.Since(began)) },
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if err := s.Shutdown(ctx); err != nil {
			t.Error(err)
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if err := s.WaitReady(ctx); err != nil {
		t.Fatalf("%s: %v", dir, err)
	}
	return s.Addr()
}

// sameAnswers asks all questions again. Answers may have got more fields since.
func sameAnswers(t *testing.T, addr, file string) {
	t.Helper()
	questions, err := os.ReadFile("testdata/released/questions.txt")
	if err != nil {
		t.Fatal(err)
	}
	answers, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	asked, wanted := strings.Split(strings.TrimSpace(string(questions)), "\n"), strings.Split(strings.TrimSpace(string(answers)), "\n")
	if len(asked) != len(wanted) {
		t.Fatalf("%d questions and %d answers", len(asked), len(wanted))
	}
	for i, question := range asked {
		res, err := inMemoryHTTP().Post("http://"+addr+"/dmt.v1.Tracker/Query", "application/json", strings.NewReader(question))
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(res.Body)
		if err := errors.Join(err, res.Body.Close()); err != nil {
			t.Fatal(err)
		}
		got, want := results(t, body), results(t, []byte(wanted[i]))
		if !covers(got, want) {
			t.Errorf("%s\nis answered %v\nwant %v", question, got, want)
		}
	}
}

// results is what an answer says, or how it refuses to.
func results(t *testing.T, answer []byte) []any {
	t.Helper()
	var a struct {
		Code    any
		Results any
	}
	d := json.NewDecoder(bytes.NewReader(answer))
	d.UseNumber()
	if err := d.Decode(&a); err != nil {
		t.Fatalf("%s: %v", answer, err)
	}
	return []any{a.Code, a.Results}
}

func covers(got, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		got, ok := got.(map[string]any)
		for name, w := range want {
			ok = ok && covers(got[name], w)
		}
		return ok
	case []any:
		got, ok := got.([]any)
		return ok && slices.EqualFunc(got, want, covers)
	}
	return reflect.DeepEqual(got, want)
}

// unpack returns a directory with a copy of what an archive holds.
func unpack(t *testing.T, name string) string {
	t.Helper()
	f, err := os.Open(filepath.Join("testdata", "released", name))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if err == io.EOF {
			return dir
		}
		if err == nil {
			err = unpackOne(filepath.Join(dir, filepath.FromSlash(h.Name)), h, r)
		}
		if err != nil {
			t.Fatal(fmt.Errorf("%s: %w", name, err))
		}
	}
}

func unpackOne(path string, h *tar.Header, r io.Reader) error {
	if h.Typeflag == tar.TypeDir {
		return os.MkdirAll(path, 0o700)
	}
	out, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, r)
	return errors.Join(err, out.Close())
}
