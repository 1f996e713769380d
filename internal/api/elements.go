package api

import (
	"sync"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// Elements returns the number of elements in all lists and maps of m, at any depth.
func Elements(m protoreflect.Message) (n int) {
	for _, f := range fieldsWithLists(m.Descriptor()) {
		switch {
		case !m.Has(f):
		case f.IsMap():
			n += m.Get(f).Map().Len()
		case f.IsList():
			list := m.Get(f).List()
			n += list.Len()
			if f.Message() != nil && hasRepeatedFields(f.Message()) {
				for k := range list.Len() {
					n += Elements(list.Get(k).Message())
				}
			}
		default:
			n += Elements(m.Get(f).Message())
		}
	}
	return n
}

// hasRepeatedFields reports whether messages of type d can contain a list at any depth. The search
// terminates because no message of the API is recursive. The recursive google.protobuf.Value
// appears only in responses, and is not searched.
func hasRepeatedFields(d protoreflect.MessageDescriptor) bool {
	return d.ParentFile().Package() == "dmt.v1" && d.Fields().Len() <= maxMessageFields && len(fieldsWithLists(d)) > 0
}

var fieldsByMessage sync.Map // the results of fieldsWithLists, which each element of a request needs

// fieldsWithLists returns the fields that are lists or maps, or can contain them.
func fieldsWithLists(d protoreflect.MessageDescriptor) (fields []protoreflect.FieldDescriptor) {
	if known, ok := fieldsByMessage.Load(d); ok {
		return known.([]protoreflect.FieldDescriptor)
	}

	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		if f.IsList() || f.IsMap() || f.Message() != nil && hasRepeatedFields(f.Message()) {
			fields = append(fields, f)
		}
	}
	fieldsByMessage.Store(d, fields)
	return fields
}
