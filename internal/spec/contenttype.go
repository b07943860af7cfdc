package spec

import (
	"mime"
	"strings"
	"unicode"
)

const maxContentType = 256

// Encoding is how the value of a transform becomes the body of a request.
type Encoding uint8

// The encodings.
const (
	EncodingJSON Encoding = iota
	EncodingForm          // a map, as application/x-www-form-urlencoded
	EncodingText          // a string, without quotes
)

// EncodingOf returns the encoding for a value of webhook.content_type, which may be empty.
func EncodingOf(contentType string) Encoding {
	mediaType, _, _ := strings.Cut(strings.ToLower(contentType), ";")
	mediaType = strings.TrimSpace(mediaType)
	_, subtype, _ := strings.Cut(mediaType, "/")

	isJSON := subtype == "json" || strings.HasSuffix(subtype, "+json") || strings.HasPrefix(subtype, "x-amz-json-")
	switch {
	case contentType == "", isJSON:
		return EncodingJSON
	case mediaType == "application/x-www-form-urlencoded":
		return EncodingForm
	}
	return EncodingText
}

// validateContentType checks webhook.content_type and what it is combined with. path is that of the webhook.
func (e *Emitter) validateContentType(p *problems, path string) {
	w := e.Webhook
	at := path + ".content_type"
	if w.ContentType == "" {
		return
	}
	if len(w.ContentType) > maxContentType {
		p.add(at, "%d bytes, more than %d", len(w.ContentType), maxContentType)
		return
	}

	mediaType, params, err := mime.ParseMediaType(w.ContentType)
	namesOneType := strings.Contains(mediaType, "/") && !strings.Contains(mediaType, "*")
	if err != nil || !namesOneType || strings.ContainsFunc(w.ContentType, unicode.IsControl) {
		p.add(at, "%q is not a media type such as application/json", w.ContentType)
		return
	}
	if charset, ok := params["charset"]; ok && !strings.EqualFold(charset, "utf-8") {
		p.add(at, "has the charset %q, but Penstock writes only utf-8", charset)
	}

	if !w.SendsPlainData() {
		p.add(at, "needs mode: plain, because the other modes of CloudEvents set the content type themselves")
	}
	encoding := EncodingOf(w.ContentType)
	if encoding != EncodingJSON && e.Transform == "" {
		p.add(at, "%s needs a transform that builds the body; \"transform: data\" takes the event's data", mediaType)
	}
	if encoding == EncodingText && len(w.Fields) > 0 {
		p.add(path+".fields", "needs JSON or a form, but content_type is %s", mediaType)
	}
	for _, pointer := range sortedKeys(w.Fields) {
		if encoding == EncodingForm && strings.Contains(pointer+"/", "//") {
			p.add(path+".fields", "%.64q has an empty key, which a form cannot have", pointer)
		}
	}
}
