name: go-and-java
description: Installs Go, Java and Maven, which build the Go example and the peers.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-java@d1374f8ac74474200d16ef8ecee22c7ae7a51880 # v6.3.0
      with:
        distribution: temurin
        java-version: 25
    - shell: bash
      run: |
        version=3.10.3
        cd "$RUNNER_TEMP"
        mvn --batch-mode dependency:unpack -DoutputDirectory="$RUNNER_TEMP" \
          -Dartifact="org.apache.maven:apache-maven:$version:tar.gz:bin"
        echo "$RUNNER_TEMP/apache-maven-$version/bin" >>"$GITHUB_PATH"
