package api

import (
	"io"
	"mime"
	"net/http"

	"penstock/client/apitype"
	"penstock/docs/reference"
)

// serveOpenAPI needs no credential, because the document says nothing about this cluster. An unauthenticated caller pays
// for its size.
var serveOpenAPI = paidScrape(func(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/yaml")
	_, _ = io.WriteString(w, reference.OpenAPI) // an error means that the client is gone
})

// asBatch makes ingest read application/json as an array of CloudEvents. Generators of clients need such a route: they
// fail on an operation with several types of bodies, or name its methods after those types.
func asBatch(ingest http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		media, parameters, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
		if media != "application/json" {
			closeUnread(w, r)
			newProblem(http.StatusUnsupportedMediaType, apitype.KindUnsupportedType, "unsupported media type",
				"Content-Type: want application/json, with an array of CloudEvents; other formats go to the path without .json").notCommitted().write(w)
			return
		}

		r.Header.Set("Content-Type", mime.FormatMediaType("application/cloudevents-batch+json", parameters))
		ingest(w, r)
	}
}
