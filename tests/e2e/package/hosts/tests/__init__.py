"""Tests of single features, which main.py runs on its fleets."""
