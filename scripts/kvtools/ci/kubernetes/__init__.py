"""The checks of scripts/ci/kubernetes."""
