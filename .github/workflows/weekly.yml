# All checks of CI with the seeds, hours and trials that are too slow for every change: `just deep`.
name: Weekly

on:
  schedule:
    - cron: "11 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  deep:
    uses: ./.github/workflows/ci.yml
    with:
      deep: true
