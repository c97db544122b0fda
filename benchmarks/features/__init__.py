"""Times every feature through every interface; see ../README.md."""
