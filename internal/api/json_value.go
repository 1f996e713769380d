package api

import (
	"encoding/base64"
	"encoding/json"
	"math"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// checkValue validates one value that begins with token.
func (w *jsonValidator) checkValue(token json.Token, f protoreflect.FieldDescriptor) error {
	switch f.Kind() {
	case protoreflect.MessageKind, protoreflect.GroupKind:
		return w.checkObject(token, f.Message())
	case protoreflect.BoolKind:
		if _, ok := token.(bool); !ok {
			return w.typeError(token, "true or false")
		}
		return nil
	case protoreflect.DoubleKind, protoreflect.FloatKind:
		return w.checkDouble(token)
	case protoreflect.StringKind:
		if n, ok := token.(json.Number); ok && stringFieldsAcceptingNumbers[f.Name()] {
			to := int(w.dec.InputOffset())
			w.unquotedNumberRanges = append(w.unquotedNumberRanges, struct{ from, to int }{to - len(n), to})
			return nil
		}
		_, err := w.checkString(token)
		return err
	case protoreflect.BytesKind:
		return w.checkBytes(token)
	case protoreflect.EnumKind:
		s, err := w.checkString(token)
		if err == nil && f.Enum().Values().ByName(protoreflect.Name(s)) == nil {
			err = w.errorf(ReasonBadJSON, "%.40q is not a valid %s", s, f.Enum().Name())
		}
		return err
	}
	err := w.checkInteger(token, f.Kind())
	if n, ok := token.(json.Number); ok && err != nil && f.FullName() == "dmt.v1.AddValuesRequest.values" && strings.ContainsAny(n.String(), ".eE") {
		return w.errorf(ReasonBadJSON, "%.40s is not an integer; send fractional numbers in the field floats", n)
	}
	return err
}

// stringFieldsAcceptingNumbers lists the string fields that also accept a JSON number: values that
// responses write as numbers, and times in Unix seconds.
var stringFieldsAcceptingNumbers = map[protoreflect.Name]bool{
	"at": true, "from": true, "to": true, "time": true, "base_from": true, "base_to": true,
	"at_most": true, "below": true, "edges": true, "max_share": true,
}

// checkObject validates the value of a field whose type is a message. Timestamp, Value, ListValue and Struct
// have special JSON forms.
func (w *jsonValidator) checkObject(token json.Token, d protoreflect.MessageDescriptor) error {
	switch d.FullName() {
	case "google.protobuf.Timestamp":
		s, err := w.checkString(token)
		if err != nil {
			return err
		}
		if _, err := time.Parse(time.RFC3339Nano, s); err != nil {
			return w.errorf(ReasonBadTime, "%.40q is not an RFC 3339 time", s)
		}
		return nil
	case "google.protobuf.Value":
		switch token.(type) {
		case nil, string:
			return nil
		case json.Number:
			return w.checkDouble(token)
		}
		return w.typeError(token, "a number, a string or null")
	case "google.protobuf.ListValue":
		if token != json.Delim('[') {
			return w.typeError(token, "a list")
		}
		return w.checkList(d.Fields().ByName("values"))
	}
	if token != json.Delim('{') {
		return w.typeError(token, "an object")
	}
	// a Struct is a JSON object with arbitrary keys, such as label names
	if d.FullName() == "google.protobuf.Struct" {
		return w.checkMap(d.Fields().ByName("fields").MapValue())
	}
	return w.checkMessage(d)
}

func (w *jsonValidator) checkString(token json.Token) (string, error) {
	s, ok := token.(string)
	if !ok {
		return "", w.typeError(token, "a string")
	}
	return s, nil
}

// checkBytes accepts base64 in either alphabet, with or without padding, as protojson does.
func (w *jsonValidator) checkBytes(token json.Token) error {
	s, err := w.checkString(token)
	if err != nil {
		return err
	}
	enc := base64.StdEncoding
	if strings.ContainsAny(s, "-_") {
		enc = base64.URLEncoding
	}
	if len(s)%4 != 0 {
		enc = enc.WithPadding(base64.NoPadding)
	}
	if _, err := enc.DecodeString(s); err != nil {
		return w.errorf(ReasonBadJSON, "not base64: %v", err)
	}
	return nil
}

// checkDouble accepts finite numbers. It rejects the strings "NaN" and "Infinity", which protojson
// accepts.
func (w *jsonValidator) checkDouble(token json.Token) error {
	switch v := token.(type) {
	case json.Number:
		if f, err := v.Float64(); err != nil || math.IsInf(f, 0) {
			return w.errorf(ReasonRange, "%.40s is beyond the range of a float64", v)
		}
		return nil
	case string:
		if v == "NaN" || v == "Infinity" || v == "-Infinity" {
			return w.errorf(ReasonNotFinite, "%s is not a finite number", v)
		}
	}
	return w.typeError(token, "a number")
}

// checkInteger accepts a number or a string of decimal digits. Some languages write integers with a
// zero fraction or an exponent. These forms are accepted up to 2^53, beyond which digits would be
// lost.
func (w *jsonValidator) checkInteger(token json.Token, kind protoreflect.Kind) error {
	var s string
	switch v := token.(type) {
	case json.Number:
		s = v.String()
		if f, err := v.Float64(); err == nil && strings.ContainsAny(s, ".eE") && f == math.Trunc(f) && math.Abs(f) <= 1<<53 {
			s = strconv.FormatFloat(f, 'f', -1, 64)
		}
	case string:
		s = v
	default:
		return w.typeError(token, "an integer")
	}
	digits := strings.TrimPrefix(s, "-")
	if digits == "" || strings.Trim(digits, "0123456789") != "" || digits[0] == '0' && digits != "0" {
		return w.errorf(ReasonBadJSON, "%.40q is not an integer", s)
	}
	var err error
	switch kind {
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind:
		_, err = strconv.ParseInt(s, 10, 32)
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		_, err = strconv.ParseUint(s, 10, 32)
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		_, err = strconv.ParseUint(s, 10, 64)
	default:
		_, err = strconv.ParseInt(s, 10, 64)
	}
	if err != nil {
		return w.errorf(ReasonRange, "%.40s is outside the range of %s", s, kind)
	}
	return nil
}

// typeError returns the error for a JSON value of the wrong type.
func (w *jsonValidator) typeError(token json.Token, want string) error {
	if token == nil {
		return w.errorf(ReasonNull, "expected %s, got null; omit the field to use its default", want)
	}
	return w.errorf(ReasonBadJSON, "got %s, expected %s", describeToken(token), want)
}

// describeToken names the type of a token for error messages.
func describeToken(token json.Token) string {
	switch v := token.(type) {
	case nil:
		return "null"
	case json.Delim:
		if v == '[' {
			return "a list"
		}
		return "an object"
	case bool:
		return "true or false"
	case json.Number:
		return "a number"
	}
	return "a string"
}
