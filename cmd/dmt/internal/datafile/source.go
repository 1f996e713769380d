package datafile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/distributed-median-tracker/dmt/internal/shell"
)

// sampleSize is how much of a file decides how it is written. A larger sample
// finds a telling row later in the file, a smaller one begins sooner.
const sampleSize = 1 << 20

// source is the content of a file, which can be opened again and again.
type source struct {
	name     string
	encoding string
	kept     *os.File // a copy of what can be read only once, or nil
	size     int64
}

func newSource(name string, stream io.Reader, encoding string) (source, error) {
	s := source{name: name, encoding: encoding}
	if name == "-" {
		return s, s.keep(stream)
	}
	info, err := os.Stat(name)
	if err != nil {
		return s, err
	}
	if info.IsDir() {
		return s, errors.New("a directory")
	}
	if s.size = info.Size(); info.Mode().IsRegular() && s.size > 0 { // the files of /proc have no size
		return s, nil
	}
	return s, s.keep(stream)
}

// keep copies what can be read only once to a temporary file.
func (s *source) keep(in io.Reader) (err error) {
	if s.kept, err = os.CreateTemp("", "dmt-load-*"); err != nil {
		return err
	}
	// The file stays readable until it is closed, however this process ends.
	// Where an open file cannot be removed, Close does it.
	_ = os.Remove(s.kept.Name())
	if s.size, err = io.Copy(s.kept, in); err != nil {
		return errors.Join(err, s.Close())
	}
	return nil
}

// Close forgets what was kept of stdin.
func (s *source) Close() error {
	if s.kept == nil {
		return nil
	}
	err := s.kept.Close()
	if again := os.Remove(s.kept.Name()); again != nil && !errors.Is(again, os.ErrNotExist) {
		err = errors.Join(err, again)
	}
	s.kept = nil
	return err
}

// Size returns how many bytes the file has, compressed if it is.
func (s *source) Size() int64 { return s.size }

// text is content in UTF-8, decompressed.
type text struct {
	io.Reader
	close   []func() error
	recoded bool // --encoding was applied; a byte order mark overrides it
}

func (t *text) Close() error {
	var err error
	for _, f := range t.close {
		err = errors.Join(err, f())
	}
	return err
}

// open returns the text from its start. Every byte read from the file is told
// to progress.
func (s *source) open(progress io.Writer) (_ *text, err error) {
	t := &text{}
	var raw io.Reader
	if s.kept != nil {
		raw = io.NewSectionReader(s.kept, 0, s.size)
	} else {
		f, err := os.Open(s.name)
		if err != nil {
			return nil, err
		}
		// Every reading sees the same bytes, even of a log that is being written.
		raw, t.close = io.NewSectionReader(f, 0, s.size), append(t.close, f.Close)
	}
	if err := t.decode(io.TeeReader(raw, progress), s.name, s.encoding); err != nil {
		return nil, errors.Join(err, t.Close())
	}
	return t, nil
}

// foreign are files that begin like this and are no text, with what to do.
var foreign = []struct{ magic, hint string }{
	{"PK\x03\x04", "a workbook or a zip archive: save the sheet as CSV, or unpack the archive"},
	{"\xd0\xcf\x11\xe0", "a workbook: save the sheet as CSV"},
	{"BZh", "compressed with bzip2: run bzip2 -dc FILE | dmt load - with the same flags"},
	{"\xfd7zXZ", "compressed with xz: run xz -dc FILE | dmt load - with the same flags"},
	{"<?xml", "an XML file: export CSV; JMeter does with jmeter.save.saveservice.output_format=csv"},
	{"PAR1", "a Parquet file: export it as CSV"},
	{"SQLite format 3", "a SQLite database: export the table as CSV"},
}

// withFile puts the name of the file into a command that the user is advised to run.
func withFile(advice, name string) string {
	if name == "-" {
		return advice
	}
	return strings.Replace(advice, "FILE", shell.Quote(name), 1)
}

// decode decompresses and converts to UTF-8. Content tells what it is, whatever
// the name of the file.
func (t *text) decode(in io.Reader, name, encoding string) error {
	b := bufio.NewReaderSize(in, readSize)
	magic, err := b.Peek(4)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	switch {
	case bytes.HasPrefix(magic, []byte{0x1f, 0x8b}):
		z, err := gzip.NewReader(b)
		if err != nil {
			return err
		}
		b = bufio.NewReaderSize(z, readSize)
	case bytes.Equal(magic, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		z, err := zstd.NewReader(b)
		if err != nil {
			return err
		}
		t.close = append(t.close, func() error { z.Close(); return nil })
		b = bufio.NewReaderSize(z, readSize)
	}
	start, err := b.Peek(16)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	for _, f := range foreign {
		if bytes.HasPrefix(start, []byte(f.magic)) {
			return errors.New(withFile(f.hint, name))
		}
	}
	t.Reader = b
	utf16 := func(e unicode.Endianness) {
		t.Reader = transform.NewReader(b, unicode.UTF16(e, unicode.UseBOM).NewDecoder())
	}
	switch {
	case bytes.HasPrefix(start, []byte("\xef\xbb\xbf")):
		_, err = b.Discard(3)
		return err
	case bytes.HasPrefix(start, []byte("\xff\xfe")), len(start) > 1 && start[0] != 0 && start[1] == 0:
		utf16(unicode.LittleEndian)
	case bytes.HasPrefix(start, []byte("\xfe\xff")), len(start) > 1 && start[0] == 0 && start[1] != 0:
		utf16(unicode.BigEndian)
	case encoding != "":
		e, err := charset(encoding)
		if err != nil {
			return err
		}
		t.Reader, t.recoded = transform.NewReader(b, e.NewDecoder()), true
	}
	return nil
}

// sample returns the beginning of the text, and whether that is all of it.
func (s *source) sample() ([]byte, bool, error) {
	t, err := s.open(io.Discard)
	if err != nil {
		return nil, false, err
	}
	size := sampleSize
	b, err := io.ReadAll(io.LimitReader(t, sampleSize+1))
	if err == nil && bytes.Count(b, []byte("\n")) < 3 {
		// Header and first row, each as long as a row may be, are in it then.
		size += 2 * maxRecord
		var more []byte
		more, err = io.ReadAll(io.LimitReader(t, 2*maxRecord))
		b = append(b, more...)
	}
	if len(b) > 0 && err != nil {
		// What can be read decides; reading it all will report the error.
		err = nil
	}
	if err != nil {
		err = fmt.Errorf("nothing can be read: %w", err)
	}
	return b[:min(len(b), size)], len(b) <= size, errors.Join(err, t.Close())
}
