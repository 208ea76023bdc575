"""Installs each file of deploy/release outside the checkout, and runs a batch with it.

The filter 'not compiles' leaves out the installations from source.

Needs: the files of deploy/release; root, micromamba, dpkg-dev, a JDK.
"""
