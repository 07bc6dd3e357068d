//! Has no code. Its manifest gives the dependencies the same features in every package selection.
