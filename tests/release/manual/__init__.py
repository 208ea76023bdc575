"""Builds the manual as a searchable book, in manual/book of Cargo's target folder, and checks its links and anchors.

Needs: micromamba.
"""
