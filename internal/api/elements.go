package api

import "google.golang.org/protobuf/reflect/protoreflect"

// Elements returns the number of elements in all lists and maps of m, at any depth.
func Elements(m protoreflect.Message) (n int) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		switch f := fields.Get(i); {
		case f.Cardinality() != protoreflect.Repeated && f.Message() == nil, !m.Has(f):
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
