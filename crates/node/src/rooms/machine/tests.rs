//! The rules, against a scripted room service.
