package api

import _ "embed" // needed for the go:embed directive on Proto

// ProtoFile is the import path of the API definition, and the path under which members serve it.
const ProtoFile = "dmt/v1/tracker.proto"

// Proto is the text of ProtoFile.
//
//go:embed dmt/v1/tracker.proto
var Proto string
