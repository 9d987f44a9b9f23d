package admin

import (
	_ "embed"
	"net/http"

	"wayside/edge"
)

// The files of a browser, from the folder dashboard, are packed by scripts/gen: the smallest
// device has no room for them as they are, nor some links. They go out packed.
var (
	//go:embed packed/index.html.gz
	indexPage string
	//go:embed packed/style.css.gz
	styleStyle string
	//go:embed packed/icon.svg.gz
	icon string
	//go:embed packed/main.js.gz
	mainScript string
	//go:embed packed/broker.js.gz
	brokerScript string
	//go:embed packed/format.js.gz
	formatScript string
	//go:embed packed/health.js.gz
	healthScript string
	//go:embed packed/overview.js.gz
	overviewScript string
	//go:embed packed/render.js.gz
	renderScript string
	//go:embed packed/topic.js.gz
	topicScript string
	//go:embed packed/bytes.js.gz
	bytesScript string
	//go:embed packed/schema.js.gz
	schemaScript string
	//go:embed packed/avro.js.gz
	avroScript string
	//go:embed packed/protobuf.js.gz
	protobufScript string
)

// dashboardFiles are all of them, by the last part of their path.
var dashboardFiles = []struct {
	name, kind string
	packed     *string
}{
	{"", "text/html; charset=utf-8", &indexPage},
	{"style.css", "text/css; charset=utf-8", &styleStyle},
	{"icon.svg", "image/svg+xml", &icon},
	{"main.js", "text/javascript; charset=utf-8", &mainScript},
	{"broker.js", "text/javascript; charset=utf-8", &brokerScript},
	{"format.js", "text/javascript; charset=utf-8", &formatScript},
	{"health.js", "text/javascript; charset=utf-8", &healthScript},
	{"overview.js", "text/javascript; charset=utf-8", &overviewScript},
	{"render.js", "text/javascript; charset=utf-8", &renderScript},
	{"topic.js", "text/javascript; charset=utf-8", &topicScript},
	{"bytes.js", "text/javascript; charset=utf-8", &bytesScript},
	{"schema.js", "text/javascript; charset=utf-8", &schemaScript},
	{"avro.js", "text/javascript; charset=utf-8", &avroScript},
	{"protobuf.js", "text/javascript; charset=utf-8", &protobufScript},
}

// dashboardPolicy lets the page load what lies beside it and ask this server, and nothing else.
const dashboardPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// dashboardRoutes: the page for people at /, and the routes that it asks beside those of the
// status and of Pulsar's interface. The files are for everybody who reaches the listener, since
// they hold nothing of the broker.
func (s *Server) dashboardRoutes() {
	s.mux.HandleFunc("GET /{$}", s.dashboardFile)
	s.mux.HandleFunc("GET /dashboard/{file}", s.dashboardFile)
	s.handle("GET "+AccessPath, s.access)
	s.handle("GET "+TopicPagePath, s.topicPage)
	s.handleTopic(edge.Persistent, "GET", "/wayside/messages", s.recent)
	s.handleTopic(edge.Persistent, "POST", "/wayside/messages", s.publish)
}

func (s *Server) dashboardFile(w http.ResponseWriter, r *http.Request) {
	for i := range dashboardFiles {
		f := &dashboardFiles[i]
		if f.name != r.PathValue("file") {
			continue
		}
		// Nothing is kept by the browser: 20 KB in all, and an upgrade shows at once.
		h := w.Header()
		h.Set("Content-Security-Policy", dashboardPolicy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cache-Control", "no-store")
		h.Set("Content-Encoding", "gzip")
		writeBytes(w, http.StatusOK, f.kind, []byte(*f.packed))
		return
	}
	s.answer(w, r, refuse(http.StatusNotFound, "Not found"))
}
