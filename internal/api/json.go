package api

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/distributed-median-tracker/dmt/window"
)

// checkJSON validates JSON text against the message descriptor d. It is stricter than protojson,
// and its errors name the path of the invalid field.
//
// Some string fields also accept a JSON number (stringFieldsAcceptingNumbers). checkJSON returns
// the text with quotes added around such numbers.
func checkJSON(b []byte, d protoreflect.MessageDescriptor) ([]byte, error) {
	if len(bytes.TrimSpace(b)) == 0 {
		return nil, &window.InputError{Field: "body", Reason: ReasonEmpty, Message: "empty; send at least {}"}
	}
	w := jsonValidator{dec: json.NewDecoder(bytes.NewReader(b)), elementLimit: maxElements}
	if strings.HasSuffix(string(d.Name()), "Response") {
		// Responses may have any number of list elements, because the client limits their size in
		// bytes.
		w.elementLimit = math.MaxInt
	}
	w.dec.UseNumber()
	token, err := w.nextToken()
	if err != nil {
		return nil, err
	}
	if token != json.Delim('{') {
		return nil, w.errorf(ReasonBadJSON, "expected an object, got %s", describeToken(token))
	}
	if err := w.checkMessage(d); err != nil {
		return nil, err
	}
	switch _, err := w.dec.Token(); {
	case err == nil:
		return nil, w.errorf(ReasonBadJSON, "unexpected data after the JSON object")
	case !errors.Is(err, io.EOF):
		return nil, w.syntaxError(err)
	}
	if len(w.unquotedNumberRanges) == 0 {
		return b, nil
	}
	quoted, end := make([]byte, 0, len(b)+2*len(w.unquotedNumberRanges)), 0
	for _, n := range w.unquotedNumberRanges {
		quoted = append(append(quoted, b[end:n.from]...), '"')
		quoted = append(append(quoted, b[n.from:n.to]...), '"')
		end = n.to
	}
	return append(quoted, b[end:]...), nil
}

// jsonValidator reads JSON tokens and tracks the path of the current value.
type jsonValidator struct {
	dec          *json.Decoder
	path         []pathElement
	elementCount int // number of list and map elements seen so far
	elementLimit int
	// unquotedNumberRanges holds the byte ranges of the JSON numbers that appear where the message
	// expects a string. checkJSON puts quotes around them.
	unquotedNumberRanges []struct{ from, to int }
}

// pathElement is an object key or, if key is empty, a list index.
type pathElement struct {
	key   string
	index int
}

func (w *jsonValidator) push(p pathElement) { w.path = append(w.path, p) }
func (w *jsonValidator) pop()               { w.path = w.path[:len(w.path)-1] }

func (w *jsonValidator) nextToken() (json.Token, error) {
	token, err := w.dec.Token()
	if err != nil {
		return nil, w.syntaxError(err)
	}
	return token, nil
}

// syntaxError converts a decoder error to a validation error.
func (w *jsonValidator) syntaxError(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return w.errorf(ReasonBadJSON, "unexpected end of JSON input")
	}
	return w.errorf(ReasonBadJSON, "invalid JSON at byte %d: %v", w.dec.InputOffset(), err)
}

// errorf returns a validation error for the current path.
func (w *jsonValidator) errorf(reason, format string, args ...any) error {
	var b strings.Builder
	for _, p := range w.path {
		if p.key == "" {
			fmt.Fprintf(&b, "[%d]", p.index)
			continue
		}
		if b.Len() > 0 {
			b.WriteByte('.')
		}
		b.WriteString(sanitiseText(p.key, 80))
	}
	field := cmp.Or(b.String(), "body")
	return &window.InputError{Field: field, Reason: reason, Message: fmt.Sprintf(format, args...)}
}

// checkMessage validates the fields of an object whose opening brace has been read.
func (w *jsonValidator) checkMessage(d protoreflect.MessageDescriptor) error {
	if len(w.path) > maxJSONDepth {
		return w.errorf(ReasonBadJSON, "JSON is nested too deeply")
	}
	seen := make([]bool, d.Fields().Len())
	for w.dec.More() {
		key, err := w.readKey()
		if err != nil {
			return err
		}
		w.push(pathElement{key: key})
		f := d.Fields().ByName(protoreflect.Name(key))
		if f == nil {
			f = d.Fields().ByJSONName(key)
		}
		switch {
		case f == nil:
			return w.errorf(ReasonUnknownField, "unknown field%s", validFieldsHint(d))
		case seen[f.Index()]:
			return w.errorf(ReasonDuplicate, "given twice")
		}
		seen[f.Index()] = true
		if err := w.checkField(f); err != nil {
			return err
		}
		w.pop()
	}
	_, err := w.nextToken()
	return err
}

// validFieldsHint lists the fields of d, as a suffix for an error message.
func validFieldsHint(d protoreflect.MessageDescriptor) string {
	names := make([]string, d.Fields().Len())
	for i := range names {
		names[i] = string(d.Fields().Get(i).Name())
	}
	if len(names) == 0 {
		return "; the message has no fields"
	}
	return "; valid fields are " + strings.Join(names, ", ")
}

// readKey reads an object key.
func (w *jsonValidator) readKey() (string, error) {
	token, err := w.nextToken()
	if err != nil {
		return "", err
	}
	key, ok := token.(string)
	if !ok {
		return "", w.errorf(ReasonBadJSON, "expected a key, got %s", describeToken(token))
	}
	if key == "" {
		return "", w.errorf(ReasonUnknownField, "key is empty")
	}
	return key, nil
}

// checkField validates the value of a field, which may be a list or a map.
func (w *jsonValidator) checkField(f protoreflect.FieldDescriptor) error {
	token, err := w.nextToken()
	switch {
	case err != nil:
		return err
	case isRemovalBound(f) && (token == "" || token == json.Delim('[') && !w.dec.More()):
		return w.errorf(ReasonEmpty, "is empty; give a value, or omit the field to select without this limit")
	case f.IsList() && token == json.Delim('['):
		return w.checkList(f)
	case f.IsList():
		return w.typeError(token, "a list")
	case f.IsMap() && token == json.Delim('{'):
		return w.checkMap(f.MapValue())
	case f.IsMap():
		return w.typeError(token, "an object")
	}
	return w.checkValue(token, f)
}

// isRemovalBound reports whether a field limits a delete, quarantine or release. A decoded message does not show
// that such a field was empty, as it is after a slip with an unset variable, and would select everything.
func isRemovalBound(f protoreflect.FieldDescriptor) bool {
	message, name := f.ContainingMessage().Name(), f.Name()
	return (message == "DeleteRequest" || message == "QuarantineRequest") && (name == "nodes" || name == "last" || name == "from" || name == "to")
}

// countElement counts one element of a list or a map against the limit.
func (w *jsonValidator) countElement() error {
	if w.elementCount++; w.elementCount > w.elementLimit {
		return w.errorf(ReasonTooManyEntries, "more than %d elements in one request", w.elementLimit)
	}
	return nil
}

func (w *jsonValidator) checkList(f protoreflect.FieldDescriptor) error {
	for i := 0; w.dec.More(); i++ {
		if err := w.countElement(); err != nil {
			return err
		}
		w.push(pathElement{index: i})
		token, err := w.nextToken()
		if err != nil {
			return err
		}
		if err := w.checkValue(token, f); err != nil {
			return err
		}
		w.pop()
	}
	_, err := w.nextToken()
	return err
}

// checkMap validates a map, whose keys are arbitrary but must be unique.
func (w *jsonValidator) checkMap(value protoreflect.FieldDescriptor) error {
	seen := make(map[string]bool)
	for w.dec.More() {
		if err := w.countElement(); err != nil {
			return err
		}
		key, err := w.readKey()
		if err != nil {
			return err
		}
		w.push(pathElement{key: key})
		if seen[key] {
			return w.errorf(ReasonDuplicate, "given twice")
		}
		seen[key] = true
		token, err := w.nextToken()
		if err != nil {
			return err
		}
		if err := w.checkValue(token, value); err != nil {
			return err
		}
		w.pop()
	}
	_, err := w.nextToken()
	return err
}
