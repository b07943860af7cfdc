# Turns the text of the Dockerfile into an image configuration, so that both images have the same settings.
def instruction($name): capture("\n\($name) (?<rest>[^\n]+)").rest // error("the Dockerfile has no \($name)");
def option($name): capture("--\($name)=(?<n>[0-9]+)s? ").n // error("want --\($name), in whole seconds") | tonumber;
def set: map({(.): {}}) | add;

{
  os: "linux",
  architecture: $arch,
  created: (env.SOURCE_DATE_EPOCH | tonumber | todate),
  rootfs: {type: "layers", diff_ids: ["sha256:\($layer)"]},
  config: {
    User: instruction("USER"),
    Env: ["PATH=/usr/local/bin"],
    Entrypoint: (instruction("ENTRYPOINT") | fromjson),
    Cmd: (instruction("CMD") | fromjson),
    Volumes: (instruction("VOLUME") | fromjson | set),
    ExposedPorts: (instruction("EXPOSE") | split(" ") | map(. + "/tcp") | set),
    Healthcheck: (instruction("HEALTHCHECK") | {
      Test: (["CMD"] + (split(" CMD ")[1] | fromjson)),
      Interval: (option("interval") * 1e9),
      Timeout: (option("timeout") * 1e9),
      StartPeriod: (option("start-period") * 1e9),
      Retries: option("retries")
    }),
    Labels: {
      "org.opencontainers.image.title": "penstock",
      "org.opencontainers.image.version": $version,
      "org.opencontainers.image.revision": $revision,
      "org.opencontainers.image.licenses": "Apache-2.0"
    }
  }
}
