# Turns the output of "go version -m -json" into a CycloneDX document. It lists the modules linked into one binary.
def library($path; $release):
  {type: "library", name: $path, version: $release, purl: "pkg:golang/\($path)@\($release | @uri)"};

{
  bomFormat: "CycloneDX",
  specVersion: "1.5",
  version: 1,
  metadata: {
    timestamp: (env.SOURCE_DATE_EPOCH | tonumber | todate),
    component: {
      type: "application",
      name: $name,
      version: $version,
      licenses: [{license: {id: "Apache-2.0"}}],
      hashes: [{alg: "SHA-256", content: $sha256}]
    }
  },
  components: [
    library("stdlib"; .GoVersion | ltrimstr("go")),
    # A module without a checksum is a directory of this repository.
    (.Deps[] | .Replace // . | select(.Sum) | library(.Path; .Version) + {properties: [{name: "go.sum", value: .Sum}]})
  ]
}
