package server

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// A streaming RPC that is listed as unary would keep its read deadline. A write that is
// listed as unary would bypass the write limiter.
func TestRoutes_KindsMatchTheHandlers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		streams := make(map[string]bool)
		rpcs := dmtv1.File_dmt_v1_tracker_proto.Services().ByName("Tracker").Methods()
		for i := range rpcs.Len() {
			streams["/"+dmtv1connect.TrackerName+"/"+string(rpcs.Get(i).Name())] = rpcs.Get(i).IsStreamingServer()
		}
		streams[dmtv1connect.FederationReadProcedure] = true
		srv, _ := startSingleMember(t)
		for _, rt := range srv.routes(Options{}) {
			if got, want := rt.Kind == route.ServerStream, streams[strings.TrimPrefix(rt.Pattern, api.MemberPrefix)]; got != want {
				t.Errorf("%s is listed as a stream: %v, want %v", rt.Pattern, got, want)
			}
			isImport := rt.Pattern == dmtv1connect.TrackerImportProcedure || rt.Pattern == dmtv1connect.TrackerPlanImportProcedure
			isLedger := rt.Pattern == dmtv1connect.TrackerReadLoadsProcedure || rt.Pattern == dmtv1connect.TrackerWriteLoadsProcedure
			if rt.Permission == route.Member || isImport || isLedger {
				continue
			}
			writes := rt.Permission == route.Write || rt.Permission == route.ReadOrWrite
			if got := rt.Kind == route.Ingest; got != writes {
				t.Errorf("%s is listed as a write: %v, want %v", rt.Pattern, got, writes)
			}
		}
	})
}
