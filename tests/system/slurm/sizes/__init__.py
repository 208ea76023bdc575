"""A folder of its own gives these tests their own namespaces, because their lab has other nodes."""
