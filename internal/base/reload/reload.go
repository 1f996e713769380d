// Package reload keeps credentials up to date with their files, without a goroutine.
package reload

import (
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// Interval is the minimum time between two reads of the files. A smaller value notices a rotation
// sooner, at the cost of more reads.
const Interval = time.Second

// Source describes the files of a Value.
type Source[T any] struct {
	Paths []string // an empty path stands for an empty text; a pipe is read only once
	Read  func(i int, path string) (string, error)
	Parse func(texts []string) (T, error) // receives one text for each path
	// OnFailure, if not nil, receives the first error of each series of failed reloads.
	OnFailure func(error)
}

// Value is the last valid content of some files. It is safe for concurrent use.
type Value[T any] struct {
	source Source[T]

	mu     sync.Mutex // guards the fields below; held while calling the functions of source
	readAt time.Time
	texts  []string // nil before the first read
	value  T
	err    error
}

// Open reads the files for the first time. After an error, the Value must not be used.
func Open[T any](source Source[T]) (*Value[T], error) {
	v := &Value[T]{source: source}
	return v, v.load()
}

// Get returns the last valid value, and the error that makes the current files unusable, if any. It
// reads the files again if Interval has passed.
func (v *Value[T]) Get() (T, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if time.Since(v.readAt) >= Interval {
		err := v.load()
		if err != nil && v.err == nil && v.source.OnFailure != nil {
			v.source.OnFailure(err)
		}
		v.err = err
	}
	return v.value, v.err
}

func (v *Value[T]) load() (err error) {
	v.readAt = time.Now()
	texts := make([]string, len(v.source.Paths))
	copy(texts, v.texts)
	for i, path := range v.source.Paths {
		if path == "" || v.texts != nil && fileops.IsStream(path) {
			continue
		}
		if texts[i], err = v.source.Read(i, path); err != nil {
			return err
		}
	}
	// Parse unchanged files again after an error, because a certificate's validity depends on the time.
	if v.err == nil && slices.Equal(texts, v.texts) {
		return nil
	}
	value, err := v.source.Parse(texts)
	if err == nil {
		v.texts, v.value = texts, value
	}
	return err
}
