package console

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"penstock/internal/humanize"
)

// curlOf returns a shell command that posts an event the way a webhook receives it, in the binary mode of CloudEvents.
// fields holds the event in the JSON event format. To keep secrets out, the command omits the signature and the emitter's
// headers, and uses $URL for the address, whose path may be secret too.
func curlOf(fields map[string]json.RawMessage, webhookID string) string {
	contentType := textOf(fields["datacontenttype"])
	if contentType == "" && fields["data"] != nil {
		contentType = "application/json"
	}

	// An empty value removes the type that curl would add.
	headers := []string{strings.TrimSpace("Content-Type: " + strings.Join(strings.Fields(contentType), " "))}
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		if name != "data" && name != "data_base64" && name != "datacontenttype" {
			headers = append(headers, "ce-"+name+": "+percentEncoded(textOf(fields[name])))
		}
	}
	headers = append(headers, "webhook-id: "+webhookID)

	lines := []string{printCommand(fields, contentType) + " |", `curl "$URL" --data-binary @-`}
	for _, h := range headers {
		lines[1] += " \\\n  -H " + humanize.Shell(h)
	}
	return strings.Join(lines, "\n")
}

// printCommand returns a command that prints the event's data. The data is piped to curl, which would treat an argument
// that begins with @ as a file name.
func printCommand(fields map[string]json.RawMessage, contentType string) string {
	if encoded := fields["data_base64"]; encoded != nil {
		return "printf %s " + humanize.Shell(textOf(encoded)) + " | base64 -d"
	}

	data := string(fields["data"])
	mediaType, _, _ := strings.Cut(strings.ToLower(contentType), ";")
	mediaType = strings.TrimSpace(mediaType)
	isJSON := strings.HasSuffix(mediaType, "/json") || strings.HasSuffix(mediaType, "+json")
	if !isJSON {
		data = textOf(fields["data"])
	}

	// A shell argument cannot contain a NUL byte.
	if strings.Contains(data, "\x00") {
		return "printf %s " + base64.StdEncoding.EncodeToString([]byte(data)) + " | base64 -d"
	}
	return "printf %s " + humanize.Shell(data)
}

// percentEncoded writes the value of an attribute for a header, as the HTTP binding of CloudEvents demands.
func percentEncoded(value string) string {
	var out strings.Builder
	for _, b := range []byte(value) {
		if b <= ' ' || b > '~' || b == '"' || b == '%' {
			fmt.Fprintf(&out, "%%%02X", b)
		} else {
			out.WriteByte(b)
		}
	}
	return out.String()
}
